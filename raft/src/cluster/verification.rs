//! The regular [comparisons](Comparison) of replicas, and the differences that they have found.
//!
//! A replica whose state has changed adds a `Digest` entry to the log after a while. Each server that has computed its digest there
//! fetches those of the others, and remembers the result in memory. After a restart, its replicas are compared again.

use std::collections::BTreeMap;

use super::{ClusterAgent, PROBE_TIMEOUT};
use crate::{
    NodeId,
    admin::Comparison,
    group::GroupId,
    metrics::Encoder,
    protocol::Response,
    replica::Replica,
    sessions::SystemCommand,
    task::{join_all, timeout},
};

/// The maximum number of differences in a status and in the metrics.
const DIFFERENCES_MAX: usize = 20;

/// What an operator must do about a difference.
pub(super) const ADVICE: &str = "correct what is not deterministic in the state machine, choose the right replica, and run \
    `quorate rebuild` for the others. But if a directory was replaced by an older copy, rebuild nothing: one replica may have \
    the only copy of some commands";

/// The results of the comparisons in which this server has taken part.
#[derive(Default)]
pub(super) struct CheckResults {
    /// The last index at which each replica was equal to the others.
    pub(super) equal_at: BTreeMap<GroupId, u64>,
    /// The comparison that has first shown the current difference in each group.
    differences: BTreeMap<GroupId, Comparison>,
    equal: u64,
    different: u64,
    unchecked: u64,
}

impl CheckResults {
    /// Records a comparison on the server `own`.
    fn record(&mut self, group: GroupId, own: NodeId, comparison: &Comparison) {
        let is_compared = comparison.states.iter().flatten().any(|server| *server == own);
        *match (is_compared, comparison.differs()) {
            (false, _) => &mut self.unchecked,
            (true, false) => &mut self.equal,
            (true, true) => &mut self.different,
        } += 1;
        let known = self.differences.get(&group);
        // A replica that was left out may be the one that differs.
        let is_complete = known
            .iter()
            .flat_map(|known| known.states.concat())
            .all(|it| !comparison.unchecked.contains_key(&it));
        // The first comparison that shows a difference has the narrowest range of entries.
        if comparison.differs() && known.is_none_or(|known| known.states != comparison.states) {
            self.differences.insert(group, Comparison { unchecked: BTreeMap::new(), ..comparison.clone() });
        } else if comparison.is_alone() || (comparison.states.len() == 1 && is_complete) {
            self.differences.remove(&group);
            self.equal_at.extend(is_compared.then_some((group, comparison.index)));
        }
    }
}

impl ClusterAgent {
    /// Has a replica on this server add a `Digest` entry to the log, and returns its index or that of a later one.
    pub(super) async fn add_digest_entry(&self, replica: &Replica) -> Response {
        let outcome = timeout(PROBE_TIMEOUT, replica.submit(SystemCommand::Digest.encode_plain())).await;
        let latest = |_| {
            self.context
                .digests
                .of(replica.group)
                .last()
                .map_or(Response::Unknown, |it| Response::of(&it.index))
        };
        outcome.map_or(Response::Unknown, |outcome| self.response_of(outcome, latest))
    }

    /// Compares the new digests of this server with those of the others. Then begins the next comparison, if one is due.
    pub(super) async fn compare_due(&self) {
        let digests = &self.context.digests;
        // A server that hangs delays each comparison, and replicas keep only their last few digests.
        while let fresh @ [_, ..] = &digests.take_fresh()[..] {
            join_all(fresh.iter().map(|group| self.compare(*group))).await;
        }
        let due = digests.take_due(|group| self.replica(group).is_some_and(|replica| replica.leads()));
        let Some(replica) =
            due.and_then(|group| self.running_replica(group)).filter(|it| it.failed_at().is_none())
        else {
            return;
        };
        if replica.node.status().core.membership.members().count() == 1 {
            // This ends a difference with replicas that have left.
            return self.compare(replica.group).await;
        }
        // The digest cancels this, unless the entry is lost.
        digests.repeat_later(replica.group);
        self.add_digest_entry(&replica).await;
    }

    /// Compares the replicas of a group at the latest digest of this server, and records the result.
    async fn compare(&self, group: GroupId) {
        let Some(replica) = self.running_replica(group) else { return };
        let index = self.context.digests.of(group).last().map_or(0, |digest| digest.index);
        let (admin, addresses) = (self.admin(PROBE_TIMEOUT), self.addresses_of(&replica));
        let replicas = admin.replicas(addresses.clone(), group).await;
        let comparison = admin.compare(group, &self.name_of(group), index, replicas, &addresses).await;
        let (own, mut results) = (self.context.server, self.results.lock());
        // The replica may have left meanwhile.
        if self.replica(group).is_some() {
            results.record(group, own, &comparison);
        }
        if results.differences.contains_key(&group)
            || (!comparison.is_alone() && comparison.unchecked.contains_key(&own))
        {
            self.context.digests.repeat_later(group);
        }
    }

    /// Forgets the comparisons of a replica that has left this server.
    pub(super) fn forget_comparisons(&self, group: GroupId) {
        self.context.digests.forget(group);
        let mut results = self.results.lock();
        results.equal_at.remove(&group);
        results.differences.remove(&group);
    }

    /// Returns the first of the differences that are known to this server.
    pub(super) fn differences(&self) -> Vec<Comparison> {
        self.results.lock().differences.values().take(DIFFERENCES_MAX).cloned().collect()
    }

    pub(super) fn collect_comparisons(&self, out: &mut Encoder<'_>) {
        let (outcomes, differing) = {
            let CheckResults { equal, different, unchecked, differences, .. } = &*self.results.lock();
            ([("equal", *equal), ("different", *different), ("unchecked", *unchecked)], differences.len())
        };
        let help = "Comparisons of the replicas on this server with those on other servers, by their outcome";
        out.counters("quorate_comparisons", help, "outcome", outcomes);
        let help = "Groups with a replica on this server whose replicas have different states";
        out.gauge("quorate_groups_differing", help, differing as u64);
        let help = "Replicas on this server that are never compared, because their states supply no digest";
        out.gauge("quorate_replicas_without_digest", help, self.context.digests.without_digest());
        let labels = |it: Comparison| {
            vec![("group", it.group.clone()), ("servers", it.servers()), ("entries", it.suspects())]
        };
        let help = "1 for each `group` whose replicas differ. Further labels are the `servers` by their states, and the `entries` among which the cause is";
        let differences = self.differences().into_iter().map(|difference| (labels(difference), 1));
        out.labelled_gauges("quorate_replicas_differ", help, differences);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, states: &[&[u64]], unchecked: &[u64]) -> Comparison {
        let states = states.iter().map(|servers| servers.iter().copied().map(NodeId).collect()).collect();
        let unchecked = unchecked.iter().map(|server| (NodeId(*server), String::new())).collect();
        Comparison { index, states, unchecked, ..Comparison::default() }
    }

    #[test]
    fn a_difference_stays_until_all_its_servers_are_equal_or_gone() {
        let mut results = CheckResults::default();
        let mut record = |comparison| {
            results.record(GroupId::MAIN, NodeId(1), &comparison);
            results.differences.get(&GroupId::MAIN).map(|difference| difference.index)
        };
        assert_eq!(record(at(5, &[&[1, 2], &[3]], &[])), Some(5));
        assert_eq!(record(at(6, &[&[1, 2], &[3]], &[])), Some(5), "it is known");
        assert_eq!(record(at(7, &[&[1, 2]], &[3])), Some(5), "n3 is only down");
        assert_eq!(record(at(8, &[&[1, 2]], &[4])), None, "n3 was removed");
        assert_eq!(record(at(9, &[&[1], &[2]], &[])), Some(9));
        let reason = "there is no other replica to compare it with".to_owned();
        assert_eq!(
            record(Comparison { unchecked: [(NodeId(1), reason)].into(), ..at(0, &[], &[]) }),
            None,
            "n1 is the last replica"
        );
    }
}
