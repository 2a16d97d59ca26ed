//! Three servers of ours, with the store of the example `kv_server`.

use std::{
    env, fs,
    io::{self, BufRead as _, BufReader, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use clap::Args;
use quorate::Server;
use quorate_examples::kv_store::Store;

use super::{
    cluster::Cluster,
    failure::{EndToEndError, LoadError},
    free_addresses,
    load::{Load, Measured},
    quorate_clients,
};
use crate::Failure;

/// Three processes of this program, each of which runs a [`ServerProcess`]. Killed when this is dropped.
pub(super) struct QuorateServers {
    servers: Vec<Child>,
    /// Where clients reach them.
    addresses: Vec<String>,
}

/// What this program does when it runs itself: a server as it is without any settings. It ends with its standard input, and answers
/// each line of that by telling whether it leads.
#[derive(Args)]
pub struct ServerProcess {
    data: PathBuf,
    address: String,
    /// The servers of the cluster.
    cluster: Vec<String>,
}

impl ServerProcess {
    /// Runs the server.
    ///
    /// # Errors
    /// If it does not start, or its standard input or output fails.
    pub fn run(&self) -> Result<(), Failure> {
        let server = Server::open(&self.data).listen(&self.address).cluster(&self.cluster);
        let server = server.start(Store::default())?;
        for line in io::stdin().lines() {
            line?;
            let core = server.status().core;
            writeln!(io::stdout(), "{}", core.leader == Some(core.id))?;
        }
        Ok(())
    }
}

impl QuorateServers {
    /// Starts them, with new data in this directory.
    pub(super) fn start(directory: &Path) -> Result<Self, EndToEndError> {
        let addresses = free_addresses(3).map_err(EndToEndError::Quorate)?;
        // From here on each server that runs is ended with this, also if the next cannot be started.
        let mut cluster = Self { servers: Vec::new(), addresses };
        for number in 0..cluster.addresses.len() {
            let server = start(directory, &cluster.addresses, number).map_err(EndToEndError::Quorate)?;
            cluster.servers.push(server);
        }
        Ok(cluster)
    }
}

fn start(directory: &Path, addresses: &[String], number: usize) -> io::Result<Child> {
    let log = fs::File::create(directory.join(format!("n{number}.log")))?;
    let mut command = Command::new(env::current_exe()?);
    command.arg("server").arg(directory.join(format!("n{number}"))).arg(&addresses[number]).args(addresses);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn()
}

impl Cluster for QuorateServers {
    fn name(&self) -> &'static str {
        "quorate"
    }

    fn leader(&mut self) -> Option<String> {
        let leader = self.servers.iter_mut().position(|server| leads(server).unwrap_or(false));
        leader.and_then(|leader| self.addresses.get(leader).cloned())
    }

    fn load(&mut self, address: &str, load: &Load) -> Result<Measured, LoadError> {
        quorate_clients::run(address, load)
    }

    fn process_ids(&self) -> Vec<u32> {
        self.servers.iter().map(Child::id).collect()
    }
}

/// Asks a server whether it leads. It answers when it has started.
fn leads(server: &mut Child) -> io::Result<bool> {
    let (Some(input), Some(output)) = (&mut server.stdin, &mut server.stdout) else { return Ok(false) };
    writeln!(input)?;
    let mut answer = String::new();
    // Nothing is lost with the buffer: there is one line for each question.
    BufReader::new(output).read_line(&mut answer)?;
    Ok(answer.trim() == "true")
}

impl Drop for QuorateServers {
    fn drop(&mut self) {
        for server in &mut self.servers {
            // Both fail only for a process that is gone.
            let _gone = server.kill();
            let _status = server.wait();
        }
    }
}
