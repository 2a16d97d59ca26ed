//! Finds servers that answer, but cannot do their part in a majority.

use std::collections::BTreeMap;

use crate::{
    cluster::{Cluster, PROBE_TIMEOUT},
    consensus::NodeId,
    health::{Condition, Kind},
    protocol::{Request, Response, ServerReport},
    task::{any, block_on},
};

/// The critical conditions that may last. The others, such as a missing leader, are normal during an operation.
const DEFECTS: [Kind; 6] = [
    Kind::DiskStalled,
    Kind::DiskFailed,
    Kind::DiskFull,
    Kind::Stopped,
    Kind::StateFailed,
    Kind::ReplicaStalled,
];

impl Cluster {
    /// Returns those of these servers that report a defect, each with the first one.
    pub(super) fn defects(&self, servers: impl IntoIterator<Item = NodeId>) -> BTreeMap<NodeId, Condition> {
        let ask = |server| async move {
            let conditions = self.conditions_of(server).await?;
            let is_defect = |condition: &Condition| DEFECTS.iter().any(|kind| kind.name() == condition.name);
            Some((server, conditions.into_iter().find(is_defect)?))
        };
        let mut defects = BTreeMap::new();
        block_on(any(servers.into_iter().map(ask), |defect| {
            defects.extend(defect);
            false
        }));
        defects
    }

    async fn conditions_of(&self, server: NodeId) -> Option<Vec<Condition>> {
        if server == self.context.server {
            return Some(self.report().conditions);
        }
        let Response::Report(json) = self.call(server, &Request::Report, PROBE_TIMEOUT).await? else {
            return None;
        };
        serde_json::from_slice(&json).ok().map(|report: ServerReport| report.conditions)
    }
}
