//! Starts one process per node, kills the leader, and adds a node.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::Path,
    process::{self, Child, Stdio},
    thread,
    time::{Duration, Instant},
};

use quorate_log::DiskLog;
use quorate_node::consensus::NodeId;
use quorate_typed::{decode, encode};
use tempfile::TempDir;

use crate::{
    Result,
    protocol::{Member, Request},
    service,
};

/// If this environment variable is set, the process runs as the node with that ID.
const NODE: &str = "OWN_TRANSPORT_NODE";

pub(crate) fn run() -> Result {
    if let Ok(id) = env::var(NODE) {
        return run_node(id.parse()?);
    }
    let mut cluster = Cluster::new()?;
    let founders = cluster.founders.clone();
    let first = Request::Next { client: 7, sequence: 1 };
    println!("A client gets the number {}.", retry(&founders, &first)?);

    let leader = retry(&founders, &Request::Leader)?;
    cluster.kill(leader)?;
    println!("The leader {leader} is killed. The same request gets {} again.", retry(&founders, &first)?);
    cluster.start(leader)?;

    cluster.compact()?;
    let fourth = cluster.member(4)?;
    cluster.start(4)?;
    retry(&founders, &Request::Join(fourth.clone()))?;
    let number = retry(&[fourth], &Request::Next { client: 7, sequence: 2 })?;
    println!("Node 4 joins after log compaction and issues the number {number}.");
    Ok(())
}

/// Acts as the client: retries a request on each member in turn until it succeeds.
fn retry(members: &[Member], request: &Request) -> Result<u64> {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        for member in members {
            match member.call(request) {
                Ok((reply, _)) => return Ok(reply),
                Err(error) if Instant::now() > deadline => return Err(error),
                Err(_) => thread::sleep(Duration::from_millis(10)),
            }
        }
    }
}

/// Runs a node in the current directory until stdin closes, which happens when the parent process exits.
fn run_node(id: u64) -> Result {
    let founders: Vec<Member> = decode(&fs::read("founders")?)?;
    let (log, own) = open(&env::current_dir()?, id)?;
    let node = service::start(&log, &own, &founders)?;
    io::read_to_string(io::stdin())?;
    Ok(node.stop()?)
}

/// Opens or creates a node's log, which determines the node's incarnation.
fn open(directory: &Path, id: u64) -> Result<(DiskLog, Member)> {
    let log = service::open_log(&directory.join(id.to_string()))?;
    let address = directory.canonicalize()?.join(format!("{id}.socket"));
    let member = Member { id: NodeId(id), address, incarnation: log.incarnation() };
    Ok((log, member))
}

/// Manages the node processes, as an operator would.
struct Cluster {
    directory: TempDir,
    founders: Vec<Member>,
    processes: BTreeMap<u64, Child>,
}

impl Cluster {
    fn new() -> Result<Self> {
        let mut cluster =
            Self { directory: TempDir::new()?, founders: Vec::new(), processes: BTreeMap::new() };
        cluster.founders = vec![cluster.member(1)?, cluster.member(2)?, cluster.member(3)?];
        fs::write(cluster.directory.path().join("founders"), encode(&cluster.founders)?)?;
        for id in 1..=3 {
            cluster.start(id)?;
        }
        Ok(cluster)
    }

    fn member(&self, id: u64) -> Result<Member> {
        Ok(open(self.directory.path(), id)?.1)
    }

    fn start(&mut self, id: u64) -> Result {
        let mut command = process::Command::new(env::current_exe()?);
        command.env(NODE, id.to_string()).current_dir(&self.directory);
        self.processes.insert(id, command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?);
        Ok(())
    }

    fn kill(&mut self, id: u64) -> Result {
        let mut process = self.processes.remove(&id).ok_or("the node is not running")?;
        process.kill()?;
        process.wait()?;
        Ok(())
    }

    /// Compacts the initial members' logs. They must catch up first, because a leader retains entries that
    /// followers still need.
    fn compact(&self) -> Result {
        for founder in self.founders.chunks(1) {
            retry(founder, &Request::Last)?;
        }
        for founder in self.founders.chunks(1) {
            retry(founder, &Request::Snapshot)?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        while let Some(&id) = self.processes.keys().next() {
            drop(self.kill(id));
        }
    }
}
