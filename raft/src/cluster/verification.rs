//! A server's part in the [comparisons](crate::client::Comparer) of replicas, and the differences that they have found.
//!
//! Every server with a replica remembers the result, in memory. After a restart, its replicas are compared again.

use std::{collections::BTreeMap, sync::Arc};

use super::Cluster;
use crate::{
    client::{Comparer, Contact},
    consensus::{NodeId, StateRole},
    group::{GroupId, server_of},
    metrics::Page,
    protocol::{Comparison, DigestRequest, DigestResponse},
    sessions::SystemCommand,
};

/// The maximum number of differences in a report and in the metrics.
const DIFFERENCES_MAX: usize = 20;

/// What an operator must do about a difference.
pub(super) const ADVICE: &str = "correct what is not deterministic in the state machine, choose the right replica, and run `quorate rebuild` for the others";

/// The results of the comparisons in which this server has taken part.
#[derive(Default)]
pub(super) struct Findings {
    /// The last index at which each replica was equal to the others.
    equal_at: BTreeMap<GroupId, u64>,
    /// The comparison that has first shown the current difference in each group.
    differences: BTreeMap<GroupId, Comparison>,
    equal: u64,
    different: u64,
    unchecked: u64,
}

/// What a comparison has changed.
#[derive(PartialEq, Eq, Debug)]
enum Change {
    Found,
    Resolved,
}

impl Findings {
    /// Records a comparison on the server `own`. Results may arrive in any order.
    fn record(&mut self, group: GroupId, own: u64, comparison: &Comparison) -> Option<Change> {
        let is_compared = comparison.states.iter().flatten().any(|server| *server == own);
        *match (is_compared, comparison.differs()) {
            (false, _) => &mut self.unchecked,
            (true, false) => &mut self.equal,
            (true, true) => &mut self.different,
        } += 1;
        let known = self.differences.get(&group);
        let latest = known.map(|known| known.index).max(self.equal_at.get(&group).copied());
        let is_last_replica = comparison.states.is_empty() && comparison.unchecked.len() == 1;
        if is_last_replica {
            return self.differences.remove(&group).map(|_| Change::Resolved);
        }
        if comparison.states.is_empty() || Some(comparison.index) < latest {
            return None;
        }
        if comparison.differs() {
            // The first comparison has the narrowest range of entries.
            if known.is_some_and(|known| known.states == comparison.states) {
                return None;
            }
            self.differences.insert(group, Comparison { unchecked: BTreeMap::new(), ..comparison.clone() });
            return Some(Change::Found);
        }
        // A replica that was left out may be the one that differs.
        let mut involved = known.iter().flat_map(|known| known.states.iter().flatten());
        if involved.any(|server| comparison.unchecked.contains_key(server)) {
            return None;
        }
        if is_compared {
            self.equal_at.insert(group, comparison.index);
        }
        self.differences.remove(&group).map(|_| Change::Resolved)
    }
}

impl Cluster {
    /// Serves a step of the comparison `id`, which was sent to `server`.
    pub(crate) fn serve_digest(
        &self,
        group: GroupId,
        server: u64,
        id: u64,
        request: DigestRequest,
    ) -> DigestResponse {
        let unavailable = |reason: &str| DigestResponse::Unavailable(reason.to_owned());
        // Another server may have taken over the address.
        let Some(replica) = self.running_replica(group).filter(|_| server == self.context.server.0) else {
            return unavailable("it runs no replica");
        };
        if replica.failed_at().is_some() && !matches!(request, DigestRequest::Record(_)) {
            return unavailable("its state machine has failed");
        }
        let (digests, status) = (&self.context.digests, replica.node.status());
        let leads = status.core.role == StateRole::Leader;
        match request {
            DigestRequest::Expect => {
                if let Err(reason) = digests.expect(group, id) {
                    return unavailable(reason);
                }
            }
            DigestRequest::Propose if leads => {
                drop(replica.submit(SystemCommand::Digest(id).encode_plain()));
            }
            // After a crash, a state on disk may contain the time of the next entry, but not yet its command.
            DigestRequest::ComputeNow if status.core.applied < status.core.last_index => {
                return unavailable(DigestResponse::OTHER_INDEX);
            }
            DigestRequest::ComputeNow => replica.begin_digest(digests, id),
            DigestRequest::Propose | DigestRequest::Fetch => {}
            DigestRequest::Record(comparison) => {
                digests.end(group, id);
                self.record_comparison(group, &comparison);
                return unavailable("the comparison has ended");
            }
        }
        let mut response = digests.progress(group, id, leads && !status.is_quiesced);
        if let DigestResponse::Computed(digest) = &mut response {
            digest.equal_at = self.findings.lock().equal_at.get(&group).copied().unwrap_or(0);
        }
        response
    }

    fn record_comparison(&self, group: GroupId, comparison: &Comparison) {
        let own = self.context.server.0;
        let (change, differs) = {
            let mut findings = self.findings.lock();
            (findings.record(group, own, comparison), findings.differences.contains_key(&group))
        };
        if change.is_some() {
            // The watchdog raises and clears the condition.
            self.check_progress();
        }
        let has_others = !comparison.states.is_empty() || comparison.unchecked.len() > 1;
        if differs || (has_others && comparison.unchecked.contains_key(&own)) {
            self.context.digests.repeat_later(group);
        }
    }

    /// Takes the group that is due for a comparison next, if one is.
    pub(super) fn take_due_group(&self) -> Option<GroupId> {
        self.context.digests.take_due(|group| self.replica(group).is_some_and(|replica| replica.leads()))
    }

    /// Compares the replicas of a group, if one of them runs on this server.
    pub(super) async fn compare(&self, group: GroupId) {
        let (Some(slot), Some(replica)) = (self.slot(group), self.running_replica(group)) else { return };
        let contact = |server: NodeId| {
            if server == self.context.server {
                return Contact::Local(Box::new(move |id, request| {
                    self.serve_digest(group, server.0, id, request)
                }));
            }
            let address = self.context.metadata.address_of(server).filter(|address| !address.is_empty());
            address.map_or(Contact::Down, Contact::Address)
        };
        let members = replica.node.status().core.membership;
        let servers = members.members().map(server_of).map(|server| (server.0, contact(server))).collect();
        Comparer { pool: Arc::clone(&self.pool), group, name: slot.name.clone(), servers }.run().await;
    }

    /// Forgets the comparisons of a replica that has left this server.
    pub(super) fn forget_comparisons(&self, group: GroupId) {
        self.context.digests.forget(group);
        let mut findings = self.findings.lock();
        findings.equal_at.remove(&group);
        findings.differences.remove(&group);
    }

    /// Returns the first of the differences that are known to this server.
    pub(super) fn differences(&self) -> Vec<Comparison> {
        self.findings.lock().differences.values().take(DIFFERENCES_MAX).cloned().collect()
    }

    pub(super) fn describe_comparisons(&self, page: &mut Page<'_>) {
        let (outcomes, differing) = {
            let Findings { equal, different, unchecked, differences, .. } = &*self.findings.lock();
            ([("equal", *equal), ("different", *different), ("unchecked", *unchecked)], differences.len())
        };
        let help = "Comparisons of the replicas on this server with those on other servers, by their outcome";
        page.counters("quorate_comparisons", help, "outcome", outcomes);
        let help = "Groups with a replica on this server whose replicas have different states";
        page.gauge("quorate_groups_differing", help, differing as u64);
        let help = "Replicas on this server that are never compared, because their states supply no digest";
        page.gauge("quorate_replicas_without_digest", help, self.context.digests.without_digest());
        let labels = |it: Comparison| {
            let entries = format!("{} to {}", it.first_suspect(), it.index);
            let group = if it.group.is_empty() { "(main)" } else { &it.group };
            vec![("group", group.to_owned()), ("servers", it.servers()), ("entries", entries)]
        };
        let help = "1 for each `group` whose replicas differ. Further labels are the `servers` by their states, and the `entries` among which the cause is";
        let differences = self.differences().into_iter().map(|difference| (labels(difference), 1));
        page.labelled_gauges("quorate_replicas_differ", help, differences);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, states: &[&[u64]], unchecked: &[u64]) -> Comparison {
        let states = states.iter().map(|servers| servers.to_vec()).collect();
        let unchecked = unchecked.iter().map(|server| (*server, String::new())).collect();
        Comparison { index, states, unchecked, ..Comparison::default() }
    }

    #[test]
    fn a_difference_stays_until_all_its_servers_are_equal_or_gone() {
        let mut findings = Findings::default();
        let mut record = |comparison| findings.record(GroupId::MAIN, 1, &comparison);
        assert_eq!(record(at(5, &[&[1, 2], &[3]], &[])), Some(Change::Found));
        assert_eq!(record(at(6, &[&[1, 2], &[3]], &[])), None, "it is known");
        assert_eq!(record(at(4, &[&[1, 2, 3]], &[])), None, "this result is older");
        assert_eq!(record(at(7, &[&[1, 2]], &[3])), None, "n3 is only down");
        assert_eq!(record(at(8, &[&[1, 2]], &[4])), Some(Change::Resolved), "n3 was removed");
        assert_eq!(record(at(6, &[&[1, 2], &[3]], &[])), None, "this result is older");
    }
}
