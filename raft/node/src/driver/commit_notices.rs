//! Briefly delays commit notices, the messages that only tell a follower the new commit index. The next append
//! carries that index too, which often makes the notice redundant.

use std::time::Duration;

use crate::consensus::{Envelope, LogIndex, Message, NodeId};

/// Commit notices that have not been sent yet.
///
/// A leader could notify its followers of each commit immediately so that they apply it sooner, but usually
/// nobody is waiting for that. A client often sends its next command right after getting a response, and the
/// resulting append carries the new commit index anyway. A notice is therefore held back for [`DELAY`] and
/// usually never sent, which saves one message and one wakeup per follower.
///
/// A follower that forwarded a command or query has a client waiting for the commit, so it is notified
/// immediately.
///
/// Only the notice is delayed: a follower applies entries as soon as it learns of their commit.
#[derive(Default)]
pub(crate) struct CommitNotices {
    /// The latest notice for each follower.
    pub(super) held: Vec<Envelope>,
    /// When the held notices must be sent, or `None` if there are none.
    due: Option<Duration>,
    /// Followers with a client waiting for a commit, each with the minimum commit index it needs.
    awaited: Vec<(NodeId, LogIndex)>,
}

const DELAY: Duration = Duration::from_millis(1);

impl CommitNotices {
    /// Moves commit notices out of `messages`, and adds back those that are due or awaited by a follower.
    /// Drops a notice if another message to the same follower carries at least the same commit index.
    pub(crate) fn filter(&mut self, messages: &mut Vec<Envelope>, now: Duration) {
        for envelope in &*messages {
            self.held.retain(|notice| {
                !commit_of(notice).is_some_and(|commit| announces(envelope, notice.to, commit))
            });
        }
        let is_notice = |envelope: &mut Envelope| matches!(envelope.message, Message::CommitNotice { .. });
        self.held.extend(messages.extract_if(.., is_notice));
        for (node, least) in &self.awaited {
            messages.extend(self.held.extract_if(.., |notice| announces(notice, *node, *least)));
        }
        if self.due.is_some_and(|due| now >= due) {
            messages.append(&mut self.held);
        }
        if self.held.is_empty() {
            self.due = None;
        } else if self.due.is_none() {
            self.due = Some(now.saturating_add(DELAY));
        }
        self.awaited
            .retain(|(node, least)| !messages.iter().any(|envelope| announces(envelope, *node, *least)));
    }

    /// Inspects an incoming message, given the current commit index. A forwarded command or query means that
    /// the follower has a client waiting to learn of a commit.
    pub(crate) fn on_message(&mut self, envelope: &Envelope, commit: LogIndex) {
        let least = if let Message::Propose { .. } = envelope.message {
            commit.next()
        } else if let Message::ReadIndex { .. } = envelope.message {
            commit
        } else {
            return;
        };
        self.awaited.retain(|(node, _)| *node != envelope.from);
        self.awaited.push((envelope.from, least));
    }

    /// Returns when notices must be sent, if any are held.
    pub(crate) const fn due(&self) -> Option<Duration> {
        self.due
    }
}

/// Returns whether this message tells `node` of a commit index of `least` or higher.
fn announces(envelope: &Envelope, node: NodeId, least: LogIndex) -> bool {
    envelope.to == node && commit_of(envelope).is_some_and(|commit| commit >= least)
}

/// Returns the commit index in this message, if there is one. An append's commit index may be beyond its last
/// entry, and the follower then commits only up to that entry. The append still supersedes an earlier notice,
/// because a notice's index is never beyond the entries that the follower has acknowledged.
fn commit_of(envelope: &Envelope) -> Option<LogIndex> {
    let (Message::AppendRequest { commit, .. }
    | Message::Heartbeat { commit, .. }
    | Message::CommitNotice { commit }) = envelope.message
    else {
        return None;
    };
    Some(commit)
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

    /// Returns the messages that are sent in place of `messages`.
    fn sent(notices: &mut CommitNotices, mut messages: Vec<Envelope>, now: Duration) -> Vec<Envelope> {
        notices.filter(&mut messages, now);
        messages
    }

    /// Returns notices of commit index 5 for n2 and n3, held since time 0.
    fn holding() -> CommitNotices {
        let (mut notices, answer) = (CommitNotices::default(), to(2, Message::TimeoutNow));
        assert_eq!(
            sent(&mut notices, vec![notice(2, 5), answer.clone(), notice(3, 5)], Duration::ZERO),
            [answer]
        );
        notices
    }

    #[test]
    fn notices_are_sent_after_the_delay_even_if_newer_ones_keep_replacing_them() {
        let mut notices = holding();
        assert_eq!(sent(&mut notices, vec![notice(2, 6)], DELAY / 2), []);
        assert_eq!(notices.due(), Some(DELAY));
        assert_eq!(sent(&mut notices, vec![], DELAY), [notice(3, 5), notice(2, 6)]);
        assert_eq!(notices.due(), None);
    }

    #[test]
    fn append_with_the_same_commit_replaces_a_notice() {
        let (mut notices, appends) = (holding(), vec![append(2, 5), append(3, 4)]);
        assert_eq!(sent(&mut notices, appends.clone(), Duration::ZERO), appends);
        assert_eq!(sent(&mut notices, vec![], DELAY), [notice(3, 5)]);
    }

    #[test]
    fn follower_whose_client_waits_is_notified_at_once() {
        let (mut notices, now) = (holding(), Duration::ZERO);
        let from = |node, message| Envelope { from: NodeId(node), ..to(1, message) };
        notices.on_message(&from(2, Message::ReadIndex { token: "a".into() }), LogIndex(5));
        notices.on_message(&from(3, Message::Propose { proposals: Vec::new(), order: None }), LogIndex(5));
        assert_eq!(sent(&mut notices, vec![], now), [notice(2, 5)], "the query releases the notice");
        assert_eq!(sent(&mut notices, vec![notice(2, 6), notice(3, 6)], now), [notice(3, 6)]);
        assert_eq!(sent(&mut notices, vec![notice(3, 7)], now), [], "n3 awaits no further commit");
    }
}
