//! Compares the states of a group's replicas. An [`Admin`](super::Admin) does this on demand, and each server regularly.
//!
//! The comparer announces a random id to the replicas. Then the leader adds a command with this id to the log, and each
//! replica computes its digest when it applies the command. A replica ignores commands that it does not expect, so a log
//! that is applied again after a restart costs no digests.
//!
//! A group without an active leader is quiesced, and a command would wake it. Its replicas compute the digests of their
//! current states instead. In both cases, only digests at the same index are compared.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use crate::{
    client::connection::ConnectionPool,
    env::{self, Instant},
    group::GroupId,
    protocol::{Comparison, DigestRequest, DigestResponse, ReplicaDigest, Request, Response},
    task::{join_all, sleep},
    util::backoff::Backoff,
};

/// A server is left out if it does not respond within this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A replica is left out if it has not begun its digest after this time.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica is left out if it has not finished its digest after this time.
const COMPUTE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The command is proposed again if no replica has applied it after this time, because the leader may have changed.
const PROPOSE_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest and the longest pause before the replicas are asked again for their digests.
const PAUSE: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(500));

const NO_ANSWER: &str = "it does not answer";
const NOT_BEGUN: &str = "it has not applied the log in time";
const NOT_FINISHED: &str = "its digest takes too long";
const OTHER_INDEX: &str = DigestResponse::OTHER_INDEX;
const OTHER_PROGRAM: &str = "it runs another program, which may show the same state in another way";
const ALONE: &str = "there is no other replica to compare it with";

/// How a server is reached.
pub(crate) enum Contact<'a> {
    Address(String),
    /// It is the comparer's own server.
    Local(Box<dyn Fn(u64, DigestRequest) -> DigestResponse + Send + Sync + 'a>),
    /// It is known not to answer.
    Down,
}

/// Compares the replicas of one group.
pub(crate) struct Comparer<'a> {
    pub(crate) pool: Arc<ConnectionPool>,
    pub(crate) group: GroupId,
    /// Empty for the main group.
    pub(crate) name: String,
    /// The servers with a replica, by their node ids.
    pub(crate) servers: BTreeMap<u64, Contact<'a>>,
}

/// The last response of each server.
type Responses = BTreeMap<u64, DigestResponse>;

impl Comparer<'_> {
    /// Compares the replicas, and tells their servers the result.
    pub(crate) async fn run(self) -> Comparison {
        let comparison = self.attempt(false).await;
        // A quiesced group may have got a command at this very moment, or one of its replicas may have just started.
        if comparison.unchecked.values().any(|reason| reason == OTHER_INDEX) {
            return self.attempt(true).await;
        }
        comparison
    }

    /// Compares once. If it `may_wake` the group, it uses a command in any case.
    async fn attempt(&self, may_wake: bool) -> Comparison {
        let id = env::random_u64();
        let mut responses = self.ask(id, self.servers.keys().copied().collect(), DigestRequest::Expect).await;
        if pending(&responses).len() > 1 {
            self.collect(id, may_wake, &mut responses).await;
        } else {
            responses.extend(pending(&responses).into_iter().map(|server| (server, unavailable(ALONE))));
        }
        let answering = responses.iter().filter(|(_, response)| **response != unavailable(NO_ANSWER));
        let answering = answering.map(|(server, _)| *server).collect();
        let comparison = evaluate(self.name.clone(), responses);
        self.ask(id, answering, DigestRequest::Record(comparison.clone())).await;
        comparison
    }

    /// Has the replicas that are ready compute their digests, and waits for them.
    async fn collect(&self, id: u64, may_wake: bool, responses: &mut Responses) {
        let is_active =
            may_wake || responses.values().any(|it| *it == DigestResponse::Ready { is_active_leader: true });
        let mut request = if is_active { DigestRequest::Propose } else { DigestRequest::ComputeNow };
        let (begin, mut proposed, mut pauses) =
            (Instant::now(), Instant::now(), Backoff::new(PAUSE.0, PAUSE.1, id));
        loop {
            responses.extend(self.ask(id, pending(responses), request).await);
            let has_begun =
                |it: &DigestResponse| matches!(it, DigestResponse::Computing | DigestResponse::Computed(_));
            let is_computing = responses.values().any(|it| *it == DigestResponse::Computing);
            let limit = if is_computing { COMPUTE_TIMEOUT } else { BEGIN_TIMEOUT };
            if pending(responses).is_empty() || begin.elapsed() >= limit {
                return;
            }
            request = DigestRequest::Fetch;
            if is_active && !responses.values().any(has_begun) && proposed.elapsed() >= PROPOSE_INTERVAL {
                (request, proposed) = (DigestRequest::Propose, Instant::now());
            }
            sleep(pauses.next()).await;
        }
    }

    /// Sends a request to these servers at the same time.
    async fn ask(&self, id: u64, servers: Vec<u64>, request: DigestRequest) -> Responses {
        join_all(servers.into_iter().map(|server| self.call(server, id, request.clone())))
            .await
            .into_iter()
            .collect()
    }

    async fn call(&self, server: u64, id: u64, request: DigestRequest) -> (u64, DigestResponse) {
        let response = match self.servers.get(&server) {
            Some(Contact::Local(serve)) => serve(id, request),
            Some(Contact::Address(address)) => {
                let request = Request::Digest { group: self.group, server, id, request };
                match self.pool.to(address).call(&request, RESPONSE_TIMEOUT).await {
                    Ok(Response::Digest(response)) => response,
                    _ => unavailable(NO_ANSWER),
                }
            }
            Some(Contact::Down) | None => unavailable(NO_ANSWER),
        };
        (server, response)
    }
}

fn unavailable(reason: &str) -> DigestResponse {
    DigestResponse::Unavailable(reason.to_owned())
}

/// Returns the servers whose digests may still come.
fn pending(responses: &Responses) -> Vec<u64> {
    let is_pending =
        |it: &DigestResponse| matches!(it, DigestResponse::Ready { .. } | DigestResponse::Computing);
    responses.iter().filter(|(_, response)| is_pending(response)).map(|(server, _)| *server).collect()
}

/// Decides which replicas are equal, which differ, and about which nothing is known.
fn evaluate(group: String, responses: Responses) -> Comparison {
    let (mut digests, mut unchecked) = (Vec::new(), BTreeMap::new());
    for (server, response) in responses {
        match response {
            DigestResponse::Computed(digest) => digests.push((server, digest)),
            DigestResponse::Ready { .. } => drop(unchecked.insert(server, NOT_BEGUN.to_owned())),
            DigestResponse::Computing => drop(unchecked.insert(server, NOT_FINISHED.to_owned())),
            DigestResponse::Unavailable(reason) => drop(unchecked.insert(server, reason)),
        }
    }
    // Keeps the digests that meet a condition, which sees all of them.
    type Digests = [(u64, ReplicaDigest)];
    let mut keep = |reason: &str, condition: &dyn Fn(&ReplicaDigest, &Digests) -> bool| {
        let all = digests.clone();
        let others = digests.extract_if(.., |(_, digest)| !condition(digest, &all));
        unchecked.extend(others.map(|(server, _)| (server, reason.to_owned())));
    };
    let most_common = |all: &Digests, key: fn(&ReplicaDigest) -> u64| {
        let keys = || all.iter().map(|(_, digest)| key(digest));
        keys().max_by_key(|candidate| (keys().filter(|other| other == candidate).count(), *candidate))
    };
    keep(OTHER_INDEX, &|digest, all| Some(digest.index) == most_common(all, |it| it.index));
    keep(OTHER_PROGRAM, &|digest, all| {
        let conflicts =
            |one: &ReplicaDigest| all.iter().any(|(_, it)| it.value != one.value && it.is_comparable(one));
        if all.iter().any(|(_, it)| conflicts(it)) {
            all.iter().any(|(_, it)| it.value == digest.value && conflicts(it))
        } else {
            Some(digest.value) == most_common(all, |it| it.value)
        }
    });
    keep(ALONE, &|_, all| all.len() > 1);

    let mut by_value = BTreeMap::<u64, Vec<u64>>::new();
    digests.iter().for_each(|(server, digest)| by_value.entry(digest.value).or_default().push(*server));
    let mut states: Vec<_> = by_value.into_values().collect();
    states.sort_by_key(|servers| (Reverse(servers.len()), servers.first().copied()));
    let index = digests.first().map_or(0, |(_, digest)| digest.index);
    let equal_at = digests.iter().map(|(_, digest)| digest.equal_at).min().unwrap_or(0);
    Comparison { group, index, equal_at, states, unchecked }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST: ReplicaDigest =
        ReplicaDigest { index: 9, value: 1, program: 1, version: 1, layout: 1, equal_at: 4 };
    const WRONG: ReplicaDigest = ReplicaDigest { value: 2, ..DIGEST };

    fn compared<const N: usize>(digests: [ReplicaDigest; N]) -> Comparison {
        evaluate("a".to_owned(), (1..).zip(digests.map(DigestResponse::Computed)).collect())
    }

    #[test]
    fn a_difference_names_the_servers_and_the_entries() {
        let comparison = compared([ReplicaDigest { equal_at: 2, ..WRONG }, DIGEST, DIGEST]);
        assert_eq!(
            comparison.to_string(),
            "the replicas of the group a differ (n2 n3 | n1) since an entry from 3 to 9"
        );
    }

    #[test]
    fn digests_at_different_indexes_are_not_compared() {
        let behind = ReplicaDigest { index: 8, ..WRONG };
        let comparison = compared([DIGEST, behind, DIGEST]);
        assert_eq!((comparison.states, &comparison.unchecked[&2][..]), (vec![vec![1, 3]], OTHER_INDEX));
        assert!(compared([DIGEST, behind]).states.is_empty());
    }

    #[test]
    fn other_programs_differ_only_if_they_have_the_same_fields_and_version() {
        let new_field = ReplicaDigest { program: 2, layout: 2, ..WRONG };
        for updated in [new_field, ReplicaDigest { version: 2, ..WRONG }] {
            let comparison = compared([DIGEST, updated, updated]);
            assert_eq!((comparison.states, &comparison.unchecked[&1][..]), (vec![vec![2, 3]], OTHER_PROGRAM));
        }
        assert_eq!(compared([DIGEST, ReplicaDigest { value: 1, ..new_field }]).states, [[1, 2]]);
        assert!(compared([DIGEST, ReplicaDigest { program: 2, ..WRONG }]).differs());
        assert!(
            compared([DIGEST, ReplicaDigest { layout: 2, ..WRONG }]).differs(),
            "the layout depends on the values"
        );
        let among_updated = compared([DIGEST, new_field, ReplicaDigest { value: 3, ..new_field }]);
        assert_eq!(among_updated.states, [[2], [3]]);
    }
}
