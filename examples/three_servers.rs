//! Three servers in one process, so that an example needs one terminal. Usually each would have a machine of
//! its own.

use std::{error::Error, panic::resume_unwind, thread, time::Duration};

use quorate::{Server, ServerBuilder, admin::ReplicaRole, server::ServerError, state::State};
use tempfile::TempDir;

/// Servers that keep the same state, and their data. The data are deleted in the end.
pub struct ThreeServers<R: State> {
    /// The servers that run.
    pub servers: Vec<Server<R>>,
    addresses: [String; 3],
    data: TempDir,
}

impl<R: State> ThreeServers<R> {
    /// Starts the servers on three ports of this machine, beginning with `port`. `state` makes the state with
    /// which all begin.
    ///
    /// # Errors
    /// For example if one of the ports is in use.
    pub fn start(port: u16, state: impl Fn() -> R + Sync) -> Result<Self, Box<dyn Error>> {
        let addresses = [0, 1, 2].map(|number| format!("127.0.0.1:{}", port + number));
        let data = TempDir::new()?;
        let mut all = Self { servers: Vec::new(), addresses, data };
        // Each server waits for the others, so all three are started at the same time.
        let started = thread::scope(|scope| {
            let start = |number| all.builder(number).start(state());
            let starting = [0, 1, 2].map(|number| scope.spawn(move || start(number)));
            starting.map(|server| server.join().unwrap_or_else(|panic| resume_unwind(panic)))
        });
        all.servers = started.into_iter().collect::<Result<_, ServerError>>()?;
        Ok(all)
    }

    /// How a server is started; also again, after it was stopped.
    pub fn builder(&self, number: usize) -> ServerBuilder<R> {
        let address = &self.addresses[number];
        Server::builder(self.data.path().join(number.to_string()))
            .listen(address)
            .cluster(&self.addresses)
            // A server that stops does not transfer its leadership first, so stopping it is like killing it.
            .configure(|config| config.node.stop_transfer_ticks = 0)
    }

    /// Kills the server that leads, and returns its address. The others go on.
    ///
    /// # Errors
    /// If the server had stopped before, by itself.
    pub fn kill_leader(&mut self) -> Result<String, Box<dyn Error>> {
        loop {
            let leads = |server: &Server<R>| server.server_status().main.role == ReplicaRole::Leader;
            if let Some(leader) = self.servers.iter().position(leads) {
                let leader = self.servers.remove(leader);
                leader.stop()?;
                return Ok(leader.server_status().address.ok_or("the leader does not listen")?);
            }
            // They are electing one.
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// The addresses of the servers.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }
}
