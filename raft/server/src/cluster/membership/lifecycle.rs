//! Keeps the data directory up to date, and stops a server that was removed or cannot continue.

use std::sync::Arc;

use crate::{
    data_dir::{DataDir, Stage},
    error::ServerError,
    health::{Conditions, Kind},
    metadata::MemberInfo,
    node::StopReason,
    replica::Replicas,
    services::{MetadataStore, Peers, Services, Ticker},
    task::until,
};

/// Owns the data directory of a running server.
pub(crate) struct Lifecycle {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
    conditions: Conditions,
    directory: DataDir,
}

impl Lifecycle {
    pub(crate) fn new(services: &Services, directory: DataDir) -> Self {
        let Services { metadata, replicas, peers, conditions, .. } = services.clone();
        Self { metadata, replicas, peers, conditions, directory }
    }

    /// Runs until the metadata shows that this server was removed, or until the `removed` future completes.
    /// Then stops the server.
    pub(crate) async fn run(&mut self, ticker: &Ticker, removed: impl Future<Output = ()>) {
        until(removed, self.update_directory(ticker)).await;
        let stored = self.directory.set_stage(Stage::Removed);
        self.report(stored);
        self.stop_server(&StopReason::Removed);
    }

    /// Stops all replicas, and ends the requests that are waiting for other servers. The port stays open, so
    /// that operators can ask why the server has stopped.
    fn stop_server(&self, reason: &StopReason) {
        self.replicas.fail(reason);
        self.peers.pool.close();
    }

    /// Persists peer addresses, and stops the server if its replica of the metadata group or the main group stops.
    /// Returns once the metadata shows that this server was removed.
    async fn update_directory(&mut self, ticker: &Ticker) {
        let mut has_failed = false;
        while !self.metadata.snapshot().members.was_removed(self.metadata.server) {
            if let Some(reason) = self.replicas.stop_reason()
                && !has_failed
                && !matches!(reason, StopReason::Requested)
            {
                has_failed = true;
                self.stop_server(&reason);
            }
            let stored = self.store_addresses();
            self.report(stored);
            ticker.tick().await;
        }
    }

    fn store_addresses(&mut self) -> Result<(), ServerError> {
        let Stage::Member { info, log } = &self.directory.identity().stage else { return Ok(()) };
        let addresses = self.metadata.latest_addresses();
        if addresses == info.addresses {
            return Ok(());
        }
        let has_had_peers = info.has_had_peers || addresses.len() > 1;
        let info = MemberInfo { addresses, has_had_peers, ..info.clone() };
        self.directory.set_stage(Stage::Member { info, log: *log })
    }

    fn report(&self, stored: Result<(), ServerError>) {
        let message =
            |error| format!("cannot persist a cluster change in the data directory (will retry): {error}");
        self.conditions.set(Kind::DirectoryUnwritable, stored.err().map(message));
    }
}
