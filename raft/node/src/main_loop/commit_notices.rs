//! Delays commit notices for a moment, because an append often makes them unnecessary.

use std::time::Duration;

use crate::consensus::{Envelope, LogIndex, Message, NodeId};

/// Commit notices that have not been sent yet.
///
/// A leader could tell its followers about each commit at once, so that they apply it soon, but usually
/// nobody waits for that. When a client has got its response, it often sends the next command immediately,
/// and the append with that command carries the new commit index too. So a notice is held back for [`DELAY`].
/// Usually it then need not be sent at all, which saves a message and a wakeup for each follower.
///
/// If a follower has passed on a command or a query, its client waits for the commit. Its notice is sent at
/// once.
#[derive(Default)]
pub(crate) struct CommitNotices {
    /// The latest notice for each follower.
    pub(super) held: Vec<Envelope>,
    /// When they must be sent. `None` if there are none.
    due: Option<Duration>,
    /// The followers whose clients wait for a commit, and its least index.
    awaited: Vec<(NodeId, LogIndex)>,
}

const DELAY: Duration = Duration::from_millis(1);

impl CommitNotices {
    /// Takes the notices out of `messages`, and adds those that are due or that a follower waits for. Drops a
    /// notice if another message to the same follower carries the same or a later commit index.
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
            self.due = Some(now + DELAY);
        }
        self.awaited
            .retain(|(node, least)| !messages.iter().any(|envelope| announces(envelope, *node, *least)));
    }

    /// Looks at a message that has arrived while the log is committed up to `commit`. If a follower has
    /// passed on a command or a query, its client waits until the follower learns of a commit.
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

/// Returns whether `node` learns from this message that the log is committed up to `least`, or further.
fn announces(envelope: &Envelope, node: NodeId, least: LogIndex) -> bool {
    envelope.to == node && commit_of(envelope).is_some_and(|commit| commit >= least)
}

/// Returns the commit index in this message, if there is one. In an append it may be beyond the last entry,
/// and the follower then commits only up to that entry. This still covers an earlier notice, which is never
/// beyond the acknowledged entries.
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

    /// Returns notices of commit 5 for n2 and n3, which are held since time 0.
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
        assert_eq!(sent(&mut notices, vec![], now), [notice(2, 5)], "it was held when the query came");
        assert_eq!(sent(&mut notices, vec![notice(2, 6), notice(3, 6)], now), [notice(3, 6)]);
        assert_eq!(sent(&mut notices, vec![notice(3, 7)], now), [], "it waits for nothing more");
    }
}
