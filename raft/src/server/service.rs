//! Answers other servers and clients on a member of a cluster. [`responder`](super::responder) answers the requests to
//! groups.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    address_book::AddressBook,
    codec,
    directory::{Change, ChangeReply, Newcomer},
    founding::{Founders, Position},
    groups::Groups,
    instructions::Instructions,
    operator::Operator,
    protocol::{Admission, Answer, GroupRequest, Reason, Request, SkipVote},
    reception::{Pending, Service},
    register::{Order, OrderReply},
    rejoining,
    report::to_json,
    responder::RequestContext,
    skipping::Skipped,
    surroundings::are_apart,
    versions,
};
use crate::{
    group::GroupId,
    runtime::{Outcome, Refusal},
};

/// Answers the requests of visitors.
pub(super) struct Member {
    /// Answers the requests to other groups. `None` in the simulator, whose servers have only the main group.
    pub(super) groups: Option<Arc<Groups>>,
    pub(super) operator: Arc<Operator>,
    pub(super) skipped: Skipped,
    pub(super) instructions: Instructions,
    /// The size of the largest answer that a visitor accepts.
    pub(super) max_bytes: usize,
}

/// The maximum number of groups in one answer, which then has a few hundred kilobytes.
const GROUPS_MAX: usize = 1_000;

/// Encodes an answer.
pub(super) fn say(answer: &Answer) -> Bytes {
    // Encoding cannot fail, because answers contain only strings, numbers and bytes.
    codec::encode(answer).unwrap_or_default()
}

pub(super) fn later(answer: impl Future<Output = Answer> + Send + 'static) -> Pending {
    Pending::Later(Box::pin(async move { say(&answer.await) }))
}

impl Service for Member {
    fn knows_predecessors(&self) -> bool {
        self.operator.book.is_current()
    }

    fn answer(&self, request: &[u8]) -> Pending {
        let Ok(request) = codec::decode(request) else { return say(&Answer::NotUnderstood).into() };
        match request {
            Request::Command(command) => self.answer_main(GroupRequest::Command(command)),
            Request::Look(command) => self.answer_main(GroupRequest::Look(command)),
            Request::LookWhenChanged { command, seen, patience_ms } => {
                self.answer_main(GroupRequest::LookWhenChanged { command, seen, patience_ms })
            }
            Request::LookAt { command, at_least } => {
                self.answer_main(GroupRequest::LookAt { command, at_least })
            }
            Request::State => self.answer_main(GroupRequest::State),
            Request::Servers => self.answer_main(GroupRequest::Servers),
            Request::Transfer { to } => self.answer_main(GroupRequest::Transfer { to }),
            Request::OfGroup { group, request } => match &self.groups {
                Some(groups) => groups.answer(group, request),
                None => say(&Answer::NoGroup).into(),
            },
            Request::FindGroup(name) => {
                let found = self.operator.book.groups.read().find(&name);
                say(&found.map_or(Answer::NoGroup, Answer::Group)).into()
            }
            Request::Led => {
                say(&Answer::Led(self.groups.iter().flat_map(|groups| groups.led()).collect())).into()
            }
            Request::Report | Request::Operate { .. } | Request::Groups { .. } => {
                let answer = self.groups.as_ref().map(|groups| self.answer_admin(request, groups));
                say(&answer.unwrap_or(Answer::NotUnderstood)).into()
            }
            Request::Backup { group } => match &self.groups {
                Some(groups) => say(&groups.begin_backup(group)).into(),
                None => say(&Answer::NotUnderstood).into(),
            },
            Request::Fetch { download, piece } => match &self.groups {
                Some(groups) => groups.fetch(download, piece),
                None => say(&Answer::NotUnderstood).into(),
            },
            Request::Join { newcomer, clock_ms } => self.join(newcomer, clock_ms),
            Request::Return { cluster, .. } if cluster != self.operator.founders.cluster() => {
                let reason = "this server belongs to another cluster";
                say(&Answer::Impossible(reason.to_owned())).into()
            }
            Request::Return { newcomer, clock_ms, .. } => self.join(newcomer, clock_ms),
            Request::Position { .. } => {
                let (position, clock_ms) = (
                    Position::Founded(self.operator.founders.clone()),
                    self.operator.surroundings.clock_ms(),
                );
                say(&Answer::Position { position, clock_ms }).into()
            }
            Request::Versions(_) | Request::PromiseVersions(_) => {
                say(&versions::answer(&self.operator.book.versions, &request)).into()
            }
            Request::Spare(address) => {
                later(rejoining::spare(Arc::clone(&self.operator), self.groups.clone(), address))
            }
            Request::Skip(index) => say(&Answer::Skip(self.vote_to_skip(index))).into(),
            Request::Invite(_) => {
                let reason = "the server belongs to a cluster already: empty its directory first";
                say(&Answer::Impossible(reason.to_owned())).into()
            }
        }
    }
}

impl Member {
    /// Answers the request of a client to the main group.
    fn answer_main(&self, request: GroupRequest) -> Pending {
        let Operator { main, book, surroundings, .. } = &*self.operator;
        let max_bytes = self.max_bytes;
        main.answer(request, RequestContext { group: GroupId::MAIN, book, surroundings, max_bytes })
    }

    /// Answers an [`Admin`](super::Admin), without blocking.
    fn answer_admin(&self, request: Request, groups: &Arc<Groups>) -> Answer {
        match request {
            Request::Report => Answer::Report(to_json(&self.operator.report(groups))),
            Request::Groups { after } => Answer::Report(to_json(&groups.overview(after, GROUPS_MAX))),
            Request::Operate { number, instruction } => {
                self.instructions.follow(number, &instruction, &self.operator, groups)
            }
            _ => Answer::NotUnderstood,
        }
    }

    /// Adds a server to the directory, and returns the information with which it can start. The leader makes it a voter
    /// when it is running.
    fn join(&self, newcomer: Newcomer, clock_ms: u64) -> Pending {
        if let Some(apart) = are_apart(clock_ms, self.operator.surroundings.clock_ms()) {
            let reason = format!(
                "the clocks of the two machines are {apart:.0?} apart: set both by NTP, then start it again"
            );
            return say(&Answer::Impossible(reason)).into();
        }
        let own = self.operator.main.status().core.id;
        if self.operator.book.directory().listing(own).is_none_or(|own| own.address.is_empty()) {
            // The first server of a successor cluster publishes its address when it is running. A server that joined
            // before that would not know the address.
            return say(&Answer::Refused { reason: Reason::NoLeader, leader: None }).into();
        }
        let reply = self.operator.main.propose(Order::Change(Change::Register(newcomer)).encode_plain());
        let (book, founders) = (Arc::clone(&self.operator.book), self.operator.founders.clone());
        later(async move {
            let outcome = reply.await;
            let admit = |reply| match reply {
                Some(OrderReply::Change(reply)) => admitted(reply, founders, &book),
                _ => Answer::NotUnderstood,
            };
            in_words(outcome, &book, admit)
        })
    }

    fn vote_to_skip(&self, index: u64) -> SkipVote {
        if self.skipped.contains(&index) {
            SkipVote::Skips
        } else if self.operator.main.status().core.applied.0 >= index {
            SkipVote::HasApplied
        } else {
            SkipVote::WasNotTold
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the caller does not need the reply")]
fn admitted(reply: ChangeReply, founders: Founders, book: &AddressBook) -> Answer {
    match reply {
        ChangeReply::Registered { node } => {
            let addresses = book.directory().addresses();
            Answer::Admitted(Admission { node, founders, addresses })
        }
        ChangeReply::AddressTaken { by } => Answer::Impossible(format!(
            "n{by} is already listed at its address. If n{by} is this server, and its data are lost, start it with \
            `take_over`; if it is another server, use another address for this one"
        )),
        ChangeReply::WasRemoved { .. } => Answer::Removed,
        ChangeReply::Done | ChangeReply::NotListed | ChangeReply::LastMember | ChangeReply::EpochBegun(_) => {
            Answer::NotUnderstood
        }
    }
}

/// Converts an outcome into an answer.
pub(super) fn in_words<T>(
    outcome: Outcome<T>,
    book: &AddressBook,
    answer: impl FnOnce(T) -> Answer,
) -> Answer {
    match outcome {
        Outcome::Applied(response) => answer(response),
        Outcome::NotAccepted(Refusal { reason, leader }) => {
            let leader = leader.and_then(|leader| book.address_of(leader));
            Answer::Refused { reason: reason.into(), leader }
        }
        Outcome::Unknown(_) => Answer::Unknown,
    }
}
