//! Compares the replicas of groups on demand.

use std::sync::Arc;

use super::{
    ServerStatus,
    comparer::{Comparer, Contact},
    remote::RemoteAdmin,
};
use crate::{
    client::operation::{AdminBackend as _, OperationError},
    group::GroupId,
    protocol::{Comparison, GroupOverview},
    task::{block_on, join_all},
};

/// The number of groups that are compared at the same time.
const CONCURRENT_GROUPS: usize = 8;

impl RemoteAdmin {
    /// Compares the replicas of the main group, and then those of all others.
    pub(super) fn verify_all(&self) -> Result<Vec<Comparison>, OperationError> {
        let servers = self.reports()?;
        let mut comparisons = vec![block_on(self.comparer(None, &servers).run())];
        for groups in self.groups()?.chunks(CONCURRENT_GROUPS) {
            let runs = groups
                .iter()
                .map(|group| async { (group.id, self.comparer(Some(group), &servers).run().await) });
            let mut done = block_on(join_all(runs));
            done.sort_by_key(|(group, _)| *group);
            comparisons.extend(done.into_iter().map(|(_, comparison)| comparison));
        }
        Ok(comparisons)
    }

    pub(super) fn verify_group(&self, name: &str) -> Result<Comparison, OperationError> {
        let (id, servers) = (self.find_group(name)?, self.reports()?);
        let group = self.groups()?.into_iter().find(|group| group.id == id).ok_or(OperationError::Aborted)?;
        Ok(block_on(self.comparer(Some(&group), &servers).run()))
    }

    /// Returns the comparer for a named group, or for the main group.
    fn comparer(&self, group: Option<&GroupOverview>, servers: &[ServerStatus]) -> Comparer<'static> {
        let contact = |server: &ServerStatus| {
            // This program may reach a server under another address than the one that the cluster knows.
            let listed = server.report.as_ref().map_or(&server.address, |report| &report.address);
            let has_replica =
                group.is_none_or(|group| group.servers.contains(listed) || group.learners.contains(listed));
            let contact =
                if server.report.is_ok() { Contact::Address(server.address.clone()) } else { Contact::Down };
            server.node.filter(|_| has_replica).map(|node| (node, contact))
        };
        Comparer {
            pool: Arc::clone(&self.pool),
            group: group.map_or(GroupId::MAIN, |group| group.id),
            name: group.map(|group| group.name.clone()).unwrap_or_default(),
            servers: servers.iter().filter_map(contact).collect(),
        }
    }
}
