//! Compacts the logs of all servers.

use serde::{Deserialize, Serialize};

use super::{Admin, AdminError, ServerStatus};
use crate::{
    NodeId,
    env::{self, Instant, thread},
    protocol::{AdminCommand, ErrorResponse, RpcError, rpc},
    task::block_on,
    util::backoff::BackoffRange,
};

/// The result of [`Admin::compact`] on one server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Compaction {
    /// The server's ID.
    pub server: NodeId,
    /// The [size of its log files](ServerStatus::allocated_bytes) beforehand, if it responded.
    pub bytes_before: Option<u64>,
    /// The size afterward, if it responded.
    pub bytes_after: Option<u64>,
    /// Why some or all of its replicas were not compacted.
    pub error: Option<String>,
}

impl Admin {
    /// Makes every replica take a snapshot and drop its log, to free the disk space of deleted data. Blocks until
    /// all servers are done, one after the other. This also works if automatic snapshots are disabled.
    ///
    /// A follower that is down or lags then needs a snapshot. Preallocated segments remain, and so do segments that
    /// another group still needs. The files of an on-disk state machine are not affected.
    ///
    /// # Errors
    /// [`AdminError`] if no server responds. Other failures are reported [per server](Compaction::error).
    pub fn compact(&self) -> Result<Vec<Compaction>, AdminError> {
        let status = self.status()?;
        let compact = |(&server, address): (&NodeId, &Option<String>)| {
            let address = address.as_deref();
            let bytes = |status: &ServerStatus| status.allocated_bytes;
            let Some(before) = status.servers.get(&server) else {
                return Compaction {
                    server,
                    error: Some("it does not respond".to_owned()),
                    ..Compaction::default()
                };
            };
            let error = self.compact_server(server, address).err();
            let after = block_on(self.call(server, address, rpc::GetServerStatus));
            let bytes_after = after.ok().as_ref().map(bytes);
            Compaction { server, bytes_before: Some(bytes(before)), bytes_after, error }
        };
        Ok(status.addresses.iter().map(compact).collect())
    }

    fn compact_server(&self, server: NodeId, address: Option<&str>) -> Result<(), String> {
        let request = rpc::Execute(env::random_u64(), AdminCommand::Compact);
        let mut backoff = BackoffRange::REQUEST.start();
        let mut progressed = Instant::now();
        loop {
            match block_on(self.call(server, address, request.clone())) {
                Ok(()) => return Ok(()),
                Err(RpcError::Server(ErrorResponse::OperationRejected(_, message))) => return Err(message),
                Err(RpcError::Server(ErrorResponse::InProgress(_))) => progressed = Instant::now(),
                Err(_) if progressed.elapsed() < self.timeout => {}
                Err(error) => return Err(error.to_string()),
            }
            thread::sleep(backoff.next());
        }
    }
}
