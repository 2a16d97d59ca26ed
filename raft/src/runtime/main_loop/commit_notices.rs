//! Delays commit notices for a moment, because an append often makes them unnecessary.

use crate::consensus::{Envelope, LogIndex, Message, NodeId};

/// Commit notices that have not been sent yet.
///
/// A leader could tell its followers about each commit at once, so that they apply it soon, but usually nobody waits for
/// that. When a client has got its response, it often sends the next command immediately, and the append with that
/// command carries the new commit index too. So a notice is held back for [`TURNS`] turns, in which the last
/// acknowledgement and the next command arrive. Usually it then need not be sent at all, which saves a message and a
/// wakeup for each follower.
///
/// If a follower has passed on a command or a query, its client waits for the commit. Its notice is sent at once.
#[derive(Default)]
pub(crate) struct CommitNotices {
    /// The latest notice for each follower, oldest first, with the number of turns that have ended since.
    held: Vec<(Envelope, u32)>,
    /// The followers whose clients wait for a commit, and its least index.
    awaited: Vec<(NodeId, LogIndex)>,
}

/// The number of turns after which a notice is sent.
const TURNS: u32 = 3;

impl CommitNotices {
    /// Takes the notices out of `messages`, except for those that a follower waits for. Drops held notices if another
    /// message to the same follower carries the same or a later commit index.
    pub(crate) fn hold(&mut self, messages: &mut Vec<Envelope>) {
        for envelope in &*messages {
            self.held
                .retain(|(notice, _)| !told(notice).is_some_and(|commit| tells(envelope, notice.to, commit)));
        }
        let is_notice = |envelope: &mut Envelope| matches!(envelope.message, Message::CommitNotice { .. });
        self.held.extend(messages.extract_if(.., is_notice).map(|notice| (notice, 0)));
        for (node, least) in &self.awaited {
            let awaited = self.held.extract_if(.., |(notice, _)| tells(notice, *node, *least));
            messages.extend(awaited.map(|(notice, _)| notice));
        }
        self.awaited.retain(|(node, least)| !messages.iter().any(|envelope| tells(envelope, *node, *least)));
    }

    /// Records that a client of `node` waits until this entry is committed, or a later one.
    pub(crate) fn expect(&mut self, node: NodeId, least: LogIndex) {
        self.awaited.retain(|(other, _)| *other != node);
        self.awaited.push((node, least));
    }

    /// Returns whether no notices are held.
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Frees the memory that is reserved for the next notices.
    pub(crate) fn shrink(&mut self) {
        self.held.shrink_to_fit();
        self.awaited.shrink_to_fit();
    }

    /// Ends a turn, and returns the notices that must be sent now. After a tick, these are all notices, because there
    /// may not be another turn until the next tick.
    pub(crate) fn end_turn(&mut self, is_tick: bool) -> Vec<Envelope> {
        self.held.iter_mut().for_each(|(_, turns)| *turns += 1);
        let is_due = |(_, turns): &mut (Envelope, u32)| is_tick || *turns >= TURNS;
        self.held.extract_if(.., is_due).map(|(notice, _)| notice).collect()
    }
}

/// Returns whether `node` learns from this message that the log is committed up to `least`, or further.
fn tells(envelope: &Envelope, node: NodeId, least: LogIndex) -> bool {
    envelope.to == node && told(envelope).is_some_and(|commit| commit >= least)
}

/// Returns the commit index that the receiver learns from this message, if there is one. The leader never sends a
/// commit index beyond the entries that the receiver has when it has processed the message.
fn told(envelope: &Envelope) -> Option<LogIndex> {
    match &envelope.message {
        Message::AppendRequest { commit, .. }
        | Message::Heartbeat { commit, .. }
        | Message::CommitNotice { commit } => Some(*commit),
        Message::PreVoteRequest { .. }
        | Message::PreVoteResponse { .. }
        | Message::VoteRequest { .. }
        | Message::VoteResponse { .. }
        | Message::AppendAccepted { .. }
        | Message::AppendRejected { .. }
        | Message::VerifyMatch { .. }
        | Message::EntriesLost { .. }
        | Message::SnapshotRequest { .. }
        | Message::HeartbeatResponse { .. }
        | Message::Propose { .. }
        | Message::ProposeRefused { .. }
        | Message::TransferRequest
        | Message::TimeoutNow
        | Message::ReadIndex { .. }
        | Message::ReadIndexResponse { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{Entries, EntryId, Term};

    fn to(node: u64, message: Message) -> Envelope {
        Envelope { from: NodeId(1), to: NodeId(node), term: Term(1), message }
    }

    fn notice(node: u64, commit: u64) -> Envelope {
        to(node, Message::CommitNotice { commit: LogIndex(commit) })
    }

    fn append(node: u64, commit: u64) -> Envelope {
        let previous = EntryId::new(1, 9);
        to(node, Message::AppendRequest { previous, entries: Entries::EMPTY, commit: LogIndex(commit) })
    }

    /// Returns the messages that are sent at once, and those that are sent at the end of each of the next turns.
    fn sent(notices: &mut CommitNotices, mut messages: Vec<Envelope>) -> (Vec<Envelope>, [Vec<Envelope>; 3]) {
        notices.hold(&mut messages);
        (messages, [0; 3].map(|_| notices.end_turn(false)))
    }

    #[test]
    fn a_notice_is_sent_some_turns_later() {
        let mut notices = CommitNotices::default();
        let answer = to(2, Message::AppendAccepted { matched: LogIndex(3) });
        let later = [vec![], vec![], vec![notice(2, 5), notice(3, 5)]];
        let messages = vec![notice(2, 5), answer.clone(), notice(3, 5)];
        assert_eq!(sent(&mut notices, messages), (vec![answer], later));
        assert!(notices.is_empty());
        notices.hold(&mut vec![notice(2, 6)]);
        assert_eq!(notices.end_turn(true), [notice(2, 6)], "the next turn may be the next tick");
    }

    #[test]
    fn an_append_that_says_as_much_saves_it() {
        let mut notices = CommitNotices::default();
        notices.hold(&mut vec![notice(2, 5), notice(3, 5)]);
        let appends = vec![append(2, 5), append(3, 4)];
        assert_eq!(sent(&mut notices, appends.clone()), (appends, [vec![], vec![], vec![notice(3, 5)]]));
    }

    #[test]
    fn a_newer_notice_takes_the_place_of_an_older_one_and_waits_anew() {
        let mut notices = CommitNotices::default();
        notices.hold(&mut vec![notice(2, 5), notice(3, 5)]);
        assert!(notices.end_turn(false).is_empty());
        let later = [vec![], vec![notice(3, 5)], vec![notice(2, 6)]];
        assert_eq!(sent(&mut notices, vec![notice(2, 6)]), (vec![], later));
    }

    #[test]
    fn a_follower_whose_client_waits_is_told_at_once() {
        let mut notices = CommitNotices::default();
        notices.hold(&mut vec![notice(2, 5), notice(3, 5)]);
        notices.expect(NodeId(2), LogIndex(5));
        notices.expect(NodeId(3), LogIndex(6));
        assert_eq!(sent(&mut notices, vec![]).0, [notice(2, 5)], "it was held when the query came");
        assert_eq!(sent(&mut notices, vec![notice(2, 6), notice(3, 6)]).0, [notice(3, 6)]);
        assert_eq!(sent(&mut notices, vec![notice(3, 7)]).0, [], "it waits for nothing more");
    }
}
