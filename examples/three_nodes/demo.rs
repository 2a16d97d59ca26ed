//! Runs three nodes as child processes, and kills and restarts each in turn.

use std::{
    env,
    error::Error,
    io::{self, BufRead, BufReader, Write},
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use quorate_tcp::Secret;

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

pub(crate) fn run() -> Result<()> {
    let directory = tempfile::tempdir()?;
    // Only its owner can read a temporary file.
    let mut secret = tempfile::NamedTempFile::new_in(&directory)?;
    secret.write_all(Secret::generate()?.expose().as_bytes())?;
    secret.persist(directory.path().join("cluster.secret"))?;

    let addresses = free_addresses()?;
    let start = |id| Process::start(id, &addresses, directory.path());
    let mut nodes = [start(1)?, start(2)?, start(3)?];
    let mut total = nodes[0].add(10)?;
    println!("added 10 via node 1: the total is {total}");

    for (id, other) in [(1, 2), (2, 3), (3, 1)] {
        // The two remaining nodes are a majority, so they lose no command even if the leader is killed.
        nodes[id - 1].kill()?;
        total = nodes[other - 1].add(1)?;
        println!("killed node {id}, and added 1 via node {other}: the total is {total}");

        nodes[id - 1] = start(id)?;
        assert_eq!(nodes[id - 1].read()?, total);
        println!("restarted node {id}, which has caught up");
    }
    assert_eq!(total, 13);
    Ok(())
}

fn free_addresses() -> io::Result<Vec<String>> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let listeners = [bind()?, bind()?, bind()?];
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

/// A node's process, which is killed on drop.
struct Process(Child);

impl Process {
    fn start(id: usize, addresses: &[String], directory: &Path) -> io::Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.arg(id.to_string()).args(addresses).current_dir(directory);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map(Self)
    }

    fn add(&mut self, amount: i64) -> Result<i64> {
        // A command that is forwarded to a dead leader has an unknown outcome. A read waits for a live one.
        self.read()?;
        self.request(&amount.to_string())
    }

    fn read(&mut self) -> Result<i64> {
        self.request("read")
    }

    /// Sends a line and returns the total. Retries only after a rejection, which had no effect.
    fn request(&mut self, line: &str) -> Result<i64> {
        for _ in 0..100 {
            writeln!(self.0.stdin.as_mut().ok_or("stdin is not piped")?, "{line}")?;
            let stdout = self.0.stdout.as_mut().ok_or("stdout is not piped")?;
            let response = BufReader::new(stdout).lines().next().ok_or("the node has exited")??;
            if let Some(total) = response.strip_prefix("the total is ") {
                return Ok(total.parse()?);
            }
            if !response.starts_with("rejected") {
                return Err(response.into());
            }
            thread::sleep(Duration::from_millis(100));
        }
        Err("the node keeps rejecting the request".into())
    }

    fn kill(&mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait().map(drop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _may_have_exited = self.kill();
    }
}
