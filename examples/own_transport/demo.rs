//! Starts one process per node, kills the leader, and adds a node.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    env, io,
    path::Path,
    process::{self, Child, Stdio},
    thread,
    time::{Duration, Instant},
};

use quorate_log::DiskLog;
use tempfile::TempDir;

use crate::{
    Result,
    protocol::{Member, Request},
    service,
};

/// If this environment variable is set, the process runs the node of the machine with that number.
const NODE: &str = "OWN_TRANSPORT_NODE";

pub(crate) fn run() -> Result {
    if let Ok(machine) = env::var(NODE) {
        return run_node(machine.parse()?);
    }
    let mut cluster = Cluster::new()?;
    let founders = cluster.founders.clone();
    let first = Request::Next { client: 7, sequence: 1 };
    println!("A client gets the number {}.", retry(&founders, &first)?);

    let leader = cluster.leader()?;
    cluster.kill(leader)?;
    println!("The leader is killed. The same request gets {} again.", retry(&founders, &first)?);
    cluster.start(leader)?;

    cluster.compact()?;
    let fourth = cluster.member(4)?;
    cluster.start(4)?;
    retry(&founders, &Request::Join(fourth.clone()))?;
    let number = retry(&[fourth], &Request::Next { client: 7, sequence: 2 })?;
    println!("A fourth node joins after log compaction and issues the number {number}.");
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
fn run_node(machine: u64) -> Result {
    let (log, own) = open(&env::current_dir()?, machine)?;
    let node = service::start(&log, &own)?;
    io::read_to_string(io::stdin())?;
    Ok(node.stop()?)
}

/// Opens or creates a machine's log, which determines the ID of its node.
fn open(directory: &Path, machine: u64) -> Result<(DiskLog, Member)> {
    let log = service::open_log(&directory.join(machine.to_string()))?;
    let address = directory.canonicalize()?.join(format!("{machine}.socket"));
    let member = Member { id: service::node_id(&log), address };
    Ok((log, member))
}

/// Manages the node processes, as an operator would. Each numbered machine has a directory and an address.
struct Cluster {
    directory: TempDir,
    /// The first nodes of the machines 1, 2 and 3.
    founders: Vec<Member>,
    /// The machine of each node ID.
    machines: BTreeMap<u64, u64>,
    processes: BTreeMap<u64, Child>,
}

impl Cluster {
    /// Creates a cluster on machine 1, and adds the machines 2 and 3.
    fn new() -> Result<Self> {
        let mut cluster = Self {
            directory: TempDir::new()?,
            founders: Vec::new(),
            machines: BTreeMap::new(),
            processes: BTreeMap::new(),
        };
        service::create_cluster(&open(cluster.directory.path(), 1)?.0)?;
        for machine in 1..=3 {
            let member = cluster.member(machine)?;
            cluster.start(machine)?;
            cluster.founders.push(member.clone());
            // The first node is already a voter, so this only records its address.
            retry(&cluster.founders, &Request::Join(member))?;
        }
        Ok(cluster)
    }

    /// Looks up the ID and address of a machine's node, which must not be running.
    fn member(&mut self, machine: u64) -> Result<Member> {
        let (_, member) = open(self.directory.path(), machine)?;
        self.machines.insert(member.id.0, machine);
        Ok(member)
    }

    /// Returns the leader's machine.
    fn leader(&self) -> Result<u64> {
        let id = retry(&self.founders, &Request::Leader)?;
        Ok(*self.machines.get(&id).ok_or("unknown leader")?)
    }

    fn start(&mut self, machine: u64) -> Result {
        let mut command = process::Command::new(env::current_exe()?);
        command.env(NODE, machine.to_string()).current_dir(&self.directory);
        #[cfg(test)]
        command.arg(tests::NODE_TEST);
        self.processes.insert(machine, command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?);
        Ok(())
    }

    fn kill(&mut self, machine: u64) -> Result {
        let mut process = self.processes.remove(&machine).ok_or("the node is not running")?;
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
        while let Some(&machine) = self.processes.keys().next() {
            drop(self.kill(machine));
        }
    }
}
