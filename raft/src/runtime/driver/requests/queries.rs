//! Clients that wait for the answers to their queries (thesis §6.4).
//!
//! A linearizable query goes through three stages. It is *unasked* until the node asks for a read index, *asked* until
//! the read index arrives, and *answerable* until the state machine was given all entries up to that index. It can time
//! out in any of these stages. If its read is lost, it goes back to *unasked*: a query changes nothing, so it is safe
//! to ask again. A query that need not be linearizable is *answerable* at once.

use crate::{
    consensus::{LogIndex, NodeId, RawNode, Read, ReadError, ReadId, ReadOutcome},
    runtime::{
        driver::{Driver, jobs::Questions},
        request::{
            completion::ReplySender,
            consistency::Consistency,
            outcome::{Outcome, RefusalReason},
        },
    },
};

/// The queries that are not answered yet, by their stage. `Q` is what they ask for.
pub(crate) struct Queries<Q = Questions> {
    unasked: Vec<Query<Q>>,
    /// Queries that arrived in the same turn share one read index.
    asked: Vec<(ReadId, Vec<Query<Q>>)>,
    answerable: Vec<(LogIndex, Vec<Query<Q>>)>,
    /// Whether to ask for a read index now.
    is_time_to_ask: bool,
    /// The total number of queries.
    len: usize,
}

/// How the leader confirms that it is still the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadKind {
    Index,
    Lease,
}

/// The queries of one client, and their deadline.
struct Query<Q> {
    questions: Q,
    kind: ReadKind,
    client: ReplySender,
    /// The last tick in which the client still waits for the answer.
    deadline: u64,
}

/// Queries with the clients that wait for the answers.
pub(crate) type Asked = Vec<(Questions, ReplySender)>;

impl<Q> Queries<Q> {
    pub(crate) fn new() -> Self {
        Self { unasked: Vec::new(), asked: Vec::new(), answerable: Vec::new(), is_time_to_ask: false, len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn add(&mut self, questions: Q, consistency: Consistency, client: ReplySender, deadline: u64) {
        self.len += client.count();
        let kind = if consistency == Consistency::Lease { ReadKind::Lease } else { ReadKind::Index };
        let query = Query { questions, kind, client, deadline };
        match consistency {
            Consistency::Linearizable | Consistency::Lease => {
                self.unasked.push(query);
                self.is_time_to_ask = true;
            }
            Consistency::Sequential | Consistency::Local => {
                self.answerable.push((LogIndex::ZERO, vec![query]));
            }
            Consistency::AtLeast(index) => self.answerable.push((index, vec![query])),
        }
    }

    /// Asks for a read index again, because something has changed since the last attempt.
    pub(crate) fn ask_again(&mut self) {
        self.is_time_to_ask = !self.unasked.is_empty();
    }

    pub(crate) fn is_time_to_ask(&self) -> bool {
        self.is_time_to_ask
    }

    fn has_unasked(&self, kind: ReadKind) -> bool {
        self.unasked.iter().any(|query| query.kind == kind)
    }

    /// Assigns the read `id` to all unasked queries of this kind. They arrived before the read began, so they can share
    /// it.
    fn on_asked(&mut self, kind: ReadKind, id: ReadId) {
        let (asked, unasked) =
            std::mem::take(&mut self.unasked).into_iter().partition(|query| query.kind == kind);
        self.unasked = unasked;
        debug_assert!(self.asked.iter().all(|(other, _)| *other != id), "each read has its own id");
        self.asked.push((id, asked));
    }

    /// Asks for read indexes. All queries of the same kind that have arrived since the last call share one.
    pub(crate) fn ask_for_reads(&mut self, raw: &mut RawNode) {
        if !std::mem::take(&mut self.is_time_to_ask) {
            return;
        }
        // Without a leader, the queries wait until there is one or until they time out.
        if self.has_unasked(ReadKind::Lease) {
            let lease = raw.read_lease();
            let read = if lease == Err(ReadError::LeaseReadsOff) { raw.read_index() } else { lease };
            if let Ok(id) = read {
                self.on_asked(ReadKind::Lease, id);
            }
        }
        if self.has_unasked(ReadKind::Index)
            && let Ok(id) = raw.read_index()
        {
            self.on_asked(ReadKind::Index, id);
        }
    }

    /// Handles the outcome of a read.
    pub(crate) fn on_read(&mut self, read: Read) {
        let Some(position) = self.asked.iter().position(|(id, _)| *id == read.id) else { return };
        let (_, mut queries) = self.asked.remove(position);
        match read.outcome {
            ReadOutcome::At(index) => self.answerable.push((index, queries)),
            ReadOutcome::Lost => self.unasked.append(&mut queries),
        }
    }

    /// Takes the queries that the state machine can answer when it has applied everything up to `handed_out`.
    pub(crate) fn take_answerable(&mut self, handed_out: LogIndex) -> Vec<(Q, ReplySender)> {
        let mut taken = Vec::new();
        let mut position = 0;
        while let Some((index, _)) = self.answerable.get(position) {
            if *index > handed_out {
                position += 1;
                continue;
            }
            let (_, queries) = self.answerable.swap_remove(position);
            self.len -= count(&queries);
            taken.extend(queries.into_iter().map(|query| (query.questions, query.client)));
        }
        taken
    }

    /// Refuses queries whose deadline has passed.
    pub(crate) fn on_tick(&mut self, now: u64, leader: Option<NodeId>) {
        if self.len == 0 {
            return;
        }
        let is_late = |query: &Query<Q>| query.deadline < now;
        let asked = self.asked.iter_mut().map(|(_, queries)| queries);
        let answerable = self.answerable.iter_mut().map(|(_, queries)| queries);
        for queries in asked.chain(answerable).chain([&mut self.unasked]) {
            if !queries.iter().any(is_late) {
                continue;
            }
            let (late, in_time): (Vec<_>, Vec<_>) = std::mem::take(queries).into_iter().partition(is_late);
            *queries = in_time;
            self.len -= count(&late);
            for query in late {
                query.client.fail(Outcome::refused(RefusalReason::ReadTimeout, leader));
            }
        }
        // A leader without a quorum may never get an outcome for its reads, so forget those without queries.
        self.asked.retain(|(_, queries)| !queries.is_empty());
        self.answerable.retain(|(_, queries)| !queries.is_empty());
        debug_assert_eq!(
            self.len,
            self.asked
                .iter()
                .map(|(_, queries)| count(queries))
                .chain(self.answerable.iter().map(|(_, queries)| count(queries)))
                .sum::<usize>()
                + count(&self.unasked),
            "`len` counts the queries of all stages"
        );
    }

    /// Drops all queries because the node stops. Dropping a [`ReplySender`] tells its client.
    pub(crate) fn end_all(&mut self) {
        self.unasked.clear();
        self.asked.clear();
        self.answerable.clear();
        self.len = 0;
    }
}

impl Driver {
    /// Has the state machine answer the queries that a client has made together. `consistency` says how current the
    /// answers must be. `client` waits for all of them.
    pub(crate) fn query(
        &mut self,
        questions: Questions,
        consistency: Consistency,
        client: impl Into<ReplySender>,
    ) {
        let client = client.into();
        if client.count() == 0 {
            return;
        }
        if self.queries.len() + self.unanswered.queries >= self.options.max_pending_requests {
            self.counters.requests_refused += 1;
            return client.fail(Outcome::refused(RefusalReason::Busy, self.raw.leader()));
        }
        let deadline = self.counters.ticks + self.options.request_timeout_ticks(self.election_ticks());
        self.queries.add(questions, consistency, client, deadline);
        if matches!(consistency, Consistency::Sequential | Consistency::Local | Consistency::AtLeast(_)) {
            self.schedule_queries();
        }
    }
}

/// Returns the total number of queries. A client may have made several together.
fn count<Q>(queries: &[Query<Q>]) -> usize {
    queries.iter().map(|query| query.client.count()).sum()
}
