//! The library's own data in the commits of a state on disk.
//!
//! Each commit stores a [`Record`]. The metadata of a cluster with thousands of groups are large, so most commits of the
//! main group store only the commands that have changed them.

use bytes::Bytes;

use super::machine::System;
use crate::{
    metadata::{ClusterMetadata, SystemCommand, SystemSnapshot, SystemState, codec},
    state_machine::RestoreError,
};

/// The state, the complete metadata of the cluster, the commands that have changed them since the previous commit, and
/// the metadata of the sessions and the node.
type Record = (SystemState, Option<ClusterMetadata>, Vec<Bytes>, Bytes);

impl System {
    /// Returns the encoded [`Record`] for a commit. If it `is_complete`, it does not depend on earlier ones.
    pub(super) fn record(&self, is_complete: bool, outer: &[u8]) -> Bytes {
        let cache = self.metadata.as_ref();
        let commands = cache.filter(|_| !is_complete).and_then(|cache| cache.uncommitted.lock().clone());
        let cluster = cache.filter(|_| commands.is_none()).map(|cache| cache.read());
        let (commands, outer) = (commands.unwrap_or_default(), Bytes::copy_from_slice(outer));
        codec::encode(&(&self.state, cluster.as_deref(), commands, outer))
    }

    pub(super) fn on_committed(&self) {
        self.metadata.iter().for_each(|cache| *cache.uncommitted.lock() = Some(Vec::new()));
    }

    /// Continues with the data in the records of earlier commits. Returns the last part of each record.
    pub(super) fn recover(&mut self, records: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, RestoreError> {
        let (mut latest, mut cluster, mut outers) = (None, None, Vec::new());
        for record in records {
            let (state, complete, commands, outer): Record =
                codec::decode(record).map_err(RestoreError::new)?;
            (latest, cluster) = (Some(state), complete.or(cluster));
            for command in commands {
                let command = SystemCommand::decode(&command).map_err(RestoreError::new)?;
                if let (Some(cluster), Some(command)) = (&mut cluster, command) {
                    cluster.apply(command);
                }
            }
            outers.push(outer.into());
        }
        if let Some(state) = latest {
            let system = self.check(SystemSnapshot { state, cluster })?;
            self.restore(system);
        }
        Ok(outers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::format_tests;

    #[test]
    fn records_of_every_version_can_be_read() {
        let record: Record = (SystemState::new(7), None, vec!["command".into()], "outer".into());
        format_tests::check(&["server-commits-1"], &[record]);
    }
}
