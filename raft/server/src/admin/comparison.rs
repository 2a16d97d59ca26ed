//! Compares the states of a group's replicas. An [`Admin`] does this on demand, and each server does it
//! [periodically](crate::cluster::divergence).
//!
//! When a replica applies a `Digest` log entry, it hashes its state. Its status includes the last few
//! digests, so the comparison is a pure function of the statuses.

use std::{cmp::Reverse, collections::BTreeMap, fmt, time::Duration};

use super::{Admin, ClusterStatus, Comparison, ReplicaStatus};
use crate::{
    NodeId,
    consensus::LogIndex,
    env::Instant,
    group::{GroupId, describe_group},
    protocol::{RpcError, rpc},
    status::StateHash,
    task::sleep,
    util::backoff::BackoffRange,
};

/// A replica stays unchecked if it has not started computing its digest within this time.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica stays unchecked if it has not finished computing its digest within this time.
const COMPUTE_TIMEOUT: Duration = Duration::from_secs(3600);

const OTHER_PROGRAM: &str = "it runs a different binary, which may represent the same state differently";
const ALONE: &str = "there is no other replica to compare it with";

/// Each replica's status, or the error from requesting it.
type ReplicaStatuses = BTreeMap<NodeId, Result<ReplicaStatus, RpcError>>;

impl StateHash {
    /// Returns whether the hashes prove that the states differ. Unequal values are not enough, because a
    /// different binary may represent the same state differently.
    const fn contradicts(&self, other: &Self) -> bool {
        self.value != other.value
            && self.version == other.version
            && (self.program == other.program || self.layout == other.layout)
    }
}

impl ReplicaStatus {
    /// Returns the hash at `index`, or else the reason it is missing and how long to wait for it.
    fn hash_at(&self, index: u64) -> Result<StateHash, (&str, Duration)> {
        match self.digests.iter().find(|digest| digest.index == index).map(|digest| &digest.result) {
            Some(Some(Ok(hash))) => Ok(*hash),
            Some(Some(Err(reason))) => Err((reason, Duration::ZERO)),
            Some(None) => Err(("computing its digest timed out", COMPUTE_TIMEOUT)),
            None if self.failure.is_some() => Err(("its state machine has failed", Duration::ZERO)),
            None if self.applied.0 < index => Err(("it did not apply the log in time", BEGIN_TIMEOUT)),
            None => Err((
                "it computed no digest at that index, or newer digests have replaced it",
                Duration::ZERO,
            )),
        }
    }
}

impl Admin {
    /// Requests the status of the group's replica from each of `servers`.
    pub(crate) async fn replicas(
        &self,
        servers: BTreeMap<NodeId, Option<String>>,
        group: GroupId,
    ) -> ReplicaStatuses {
        let mut replicas: ReplicaStatuses = self.ask_all(servers, rpc::GetReplicaStatus(group)).await;
        // Discard a response from the wrong server, which may have taken over the address.
        for (server, answer) in &mut replicas {
            if answer.as_ref().is_ok_and(|replica| replica.server != *server) {
                *answer = Err(RpcError::NoResponse);
            }
        }
        replicas
    }

    /// Asks a replica to append a `Digest` entry, and compares the replicas at that index.
    pub(super) async fn verify_group(
        &self,
        group: GroupId,
        name: &str,
        status: &ClusterStatus,
    ) -> Comparison {
        let begin = Instant::now();
        let mut backoff = BackoffRange::OPERATION.start();
        // The last log index before the first `AddDigest` request (`before`), and after the most recent
        // failed one (`after`).
        let mut before = None;
        let mut after = Some(LogIndex::ZERO);
        loop {
            let mut answers = self.replicas(status.answering(), group).await;
            // Avoid a failed replica, which could not report the entry's index.
            let best = answers.values().flatten().max_by_key(|it| (it.failure.is_none(), it.rank())).cloned();
            let Some(best) = best else {
                answers.extend(status.unreachable.keys().map(|server| (*server, Err(RpcError::NoResponse))));
                return Comparison::of(name, u64::MAX, &answers);
            };
            let answer = |server| (server, answers.remove(&server).unwrap_or(Err(RpcError::NoResponse)));
            let replicas: ReplicaStatuses = best.members.iter().map(|member| member.id).map(answer).collect();
            // If the state machine is slow, an `AddDigest` request times out but its entry is still applied.
            // Use any digest that was started since the first request. A status lags by up to a tick, so one that
            // existed before that request can lie beyond `last`, and still precede acknowledged commands.
            let begun = replicas.values().flatten().flat_map(|it| &it.digests).map(|it| it.index).max();
            let before = *before.get_or_insert(best.last.0.max(begun.unwrap_or(0)));
            if let Some(index) = begun.filter(|index| *index > before) {
                return self.compare(group, name, index, replicas, &status.answering()).await;
            }
            if replicas.values().flatten().filter(|it| it.failure.is_none()).count() < 2
                || begin.elapsed() >= BEGIN_TIMEOUT
            {
                return Comparison::of(name, u64::MAX, &replicas);
            }
            // Each `Digest` entry makes every replica copy its state, so append another only if the previous
            // one was lost.
            if best.applied >= best.last.min(*after.get_or_insert(best.last)) {
                let address = status.addresses[&best.server].as_deref();
                if let Ok(index) = self.call(best.server, address, rpc::AddDigest(group)).await {
                    return self.compare(group, name, index, replicas, &status.answering()).await;
                }
                after = None;
            }
            sleep(backoff.next()).await;
        }
    }

    /// Waits for the digests of `replicas` at `index` and compares them. Unresponsive servers are not
    /// retried.
    pub(crate) async fn compare(
        &self,
        group: GroupId,
        name: &str,
        index: u64,
        mut replicas: ReplicaStatuses,
        addresses: &BTreeMap<NodeId, Option<String>>,
    ) -> Comparison {
        let begin = Instant::now();
        let mut backoff = BackoffRange::OPERATION.start();
        loop {
            let is_awaited =
                |it: &ReplicaStatus| it.hash_at(index).is_err_and(|(_, limit)| begin.elapsed() < limit);
            let awaited = replicas.iter().filter(|(_, answer)| answer.as_ref().is_ok_and(is_awaited));
            let awaited: BTreeMap<_, _> =
                awaited.map(|(id, _)| (*id, addresses.get(id).cloned().flatten())).collect();
            if awaited.is_empty() {
                return Comparison::of(name, index, &replicas);
            }
            sleep(backoff.next()).await;
            replicas.extend(self.replicas(awaited, group).await);
        }
    }
}

impl Comparison {
    /// Classifies the replicas as equal, diverged or unchecked at `index`.
    fn of(group: &str, index: u64, replicas: &ReplicaStatuses) -> Self {
        let mut hashes = Vec::new();
        let mut unchecked = BTreeMap::new();
        let working: Vec<_> =
            replicas.values().flatten().filter(|it| it.failure.is_none()).map(|it| it.server).collect();
        for (server, answer) in replicas {
            match answer.as_ref().map(|replica| replica.hash_at(index)) {
                Ok(Ok(hash)) => hashes.push((*server, hash)),
                Ok(Err((reason, _))) => {
                    let reason = if working == [*server] { ALONE } else { reason };
                    unchecked.insert(*server, reason.to_owned());
                }
                Err(error) => {
                    unchecked.insert(*server, error.to_string());
                }
            }
        }
        let mut by_value = BTreeMap::<u64, Vec<NodeId>>::new();
        for (server, hash) in &hashes {
            by_value.entry(hash.value).or_default().push(*server);
        }
        let mut states = Vec::from_iter(by_value.into_values());
        states.sort_by_key(|servers| (Reverse(servers.len()), servers[0]));
        // If no hashes contradict each other, any differences are due to different binaries. In that case,
        // compare only the servers with the most common value.
        let contradicts = |(server, hash): &(NodeId, StateHash)| {
            hashes.iter().any(|it| it.1.contradicts(hash)).then_some(*server)
        };
        let mut compared: Vec<_> = hashes.iter().filter_map(contradicts).collect();
        if compared.is_empty() {
            compared.extend(states.first().into_iter().flatten());
        }
        let others = states.extract_if(.., |servers| !servers.iter().any(|server| compared.contains(server)));
        unchecked.extend(others.flatten().map(|server| (server, OTHER_PROGRAM.to_owned())));
        if let [alone] = states.concat()[..] {
            unchecked.insert(alone, ALONE.to_owned());
            states.clear();
        }
        let equal_at = states
            .iter()
            .flatten()
            .flat_map(|server| &replicas[server])
            .map(|replica| replica.equal_at)
            .min();
        Self {
            group: group.to_owned(),
            index: LogIndex(equal_at.map_or(0, |_| index)),
            equal_at: LogIndex(equal_at.unwrap_or(0)),
            states,
            unchecked,
        }
    }

    /// Returns whether the replicas have different states. This says nothing about
    /// [unchecked](Self::unchecked) ones.
    #[must_use]
    pub const fn differs(&self) -> bool {
        self.states.len() > 1
    }

    /// Returns whether the group has a single, working replica, so that there is nothing to compare.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.states.is_empty() && self.unchecked.values().eq([ALONE])
    }

    /// Returns the range of entries that may have caused the divergence, such as `3 to 9`.
    pub(crate) fn suspects(&self) -> String {
        format!("{} to {}", self.equal_at.0.saturating_add(1).min(self.index.0), self.index)
    }

    /// Returns the servers grouped by state, such as `n1 n2 | n3`.
    pub(crate) fn servers(&self) -> String {
        let names =
            |servers: &Vec<NodeId>| servers.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ");
        self.states.iter().map(names).collect::<Vec<_>>().join(" | ")
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the replicas of {} ", describe_group(&self.group))?;
        match self.states.len() {
            0 => write!(f, "are unchecked")?,
            1 => write!(f, "are equal at entry {} ({})", self.index, self.servers())?,
            _ => write!(f, "differ ({}), starting in entries {}", self.servers(), self.suspects())?,
        }
        self.unchecked
            .iter()
            .try_for_each(|(server, reason)| write!(f, "; {server} is unchecked, because {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::ReplicaDigest;

    const HASH: StateHash = StateHash { value: 1, program: 1, version: 1, layout: 1 };
    const WRONG: StateHash = StateHash { value: 2, ..HASH };

    fn replica(index: u64, hash: StateHash) -> ReplicaStatus {
        let digests = vec![ReplicaDigest { index, result: Some(Ok(hash)) }];
        ReplicaStatus {
            digests,
            applied: LogIndex(index),
            equal_at: 1 + hash.value,
            ..ReplicaStatus::default()
        }
    }

    fn at_9<const N: usize>(replicas: [ReplicaStatus; N]) -> Comparison {
        Comparison::of("a", 9, &(1..).map(NodeId).zip(replicas.map(Ok)).collect())
    }

    fn compared<const N: usize>(hashes: [StateHash; N]) -> Comparison {
        at_9(hashes.map(|hash| replica(9, hash)))
    }

    #[test]
    fn divergence_message_names_servers_and_entries() {
        let text = "the replicas of the group a differ (n2 n3 | n1), starting in entries 3 to 9";
        assert_eq!(compared([WRONG, HASH, HASH]).to_string(), text);
    }

    #[test]
    fn digests_at_different_indexes_are_not_compared() {
        let comparison = at_9([replica(9, HASH), replica(8, WRONG), replica(9, HASH)]);
        assert_eq!((&comparison.servers()[..], comparison.unchecked.len()), ("n1 n3", 1));
        assert!(at_9([replica(9, HASH), replica(8, WRONG)]).states.is_empty());
    }

    #[test]
    fn different_programs_are_compared_only_with_equal_layout_and_version() {
        let new_field = StateHash { program: 2, layout: 2, ..WRONG };
        for updated in [new_field, StateHash { version: 2, ..WRONG }] {
            let comparison = compared([HASH, updated, updated]);
            assert_eq!(
                (&comparison.servers()[..], &comparison.unchecked[&NodeId(1)][..]),
                ("n2 n3", OTHER_PROGRAM)
            );
        }
        assert_eq!(compared([HASH, StateHash { value: 1, ..new_field }]).servers(), "n1 n2");
        assert!(compared([HASH, StateHash { program: 2, ..WRONG }]).differs());
        assert!(
            compared([HASH, StateHash { layout: 2, ..WRONG }]).differs(),
            "the layout depends on the values"
        );
        assert_eq!(compared([HASH, new_field, StateHash { value: 3, ..new_field }]).servers(), "n2 | n3");
    }
}
