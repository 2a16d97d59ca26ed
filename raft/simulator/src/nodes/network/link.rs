//! One direction between two nodes, with its connections and the messages on them.

use std::{collections::BTreeMap, time::Duration};

use crate::plan::NetworkConditions;
use quorate::{EntryId, Term};

/// Snapshots are sent in pieces that take this long. So it takes at most this time to notice that a link is cut.
const PIECE: Duration = Duration::from_millis(100);

/// One direction between two nodes.
#[derive(Default)]
pub(crate) struct Link {
    /// How many faults cut the link at the moment.
    pub(crate) cuts: u32,
    /// When the latest message arrives that keeps its order.
    pub(crate) latest: Duration,
    /// Counts the connections. Messages on earlier ones are lost.
    pub(crate) connection: u32,
    /// The connection that was last used.
    connected: u32,
    /// Until when the bandwidth is used up by earlier messages.
    taken: Duration,
    /// The snapshot of each group that is being sent, or was being sent when the connection ended. Only used if
    /// snapshots take time.
    transfers: BTreeMap<usize, Transfer>,
}

/// A snapshot that is being sent.
#[derive(Clone, Copy)]
struct Transfer {
    /// The number of its message, or `None` if it was interrupted.
    number: Option<u64>,
    term: Term,
    last: EntryId,
    /// How many bytes are still missing.
    left: u64,
}

/// What has happened to a snapshot that was being sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Transit {
    /// All of it has arrived.
    Done,
    /// The link was cut, or a process at one of its ends has stopped.
    Interrupted,
    /// A snapshot of a later term has replaced it.
    Superseded,
}

impl Link {
    /// Opens a connection if necessary. Returns whether there is one: without file descriptors, a broken connection
    /// cannot be replaced.
    pub(crate) fn connect(&mut self, has_descriptors: bool) -> bool {
        if has_descriptors {
            self.connected = self.connection;
        }
        self.connected == self.connection
    }

    /// Sends a message of this size. Returns after which time it was sent completely, together with all earlier
    /// messages.
    pub(crate) fn pass(&mut self, now: Duration, bytes: usize, conditions: &NetworkConditions) -> Duration {
        self.taken = self.taken.max(now) + conditions.transit_time(bytes as u64);
        self.taken - now
    }

    /// Returns whether an equally good snapshot is being sent already. In that case the transport does not send another
    /// one.
    pub(crate) fn has_transfer(&self, group: usize, term: Term) -> bool {
        self.transfers.get(&group).is_some_and(|transfer| transfer.number.is_some() && transfer.term >= term)
    }

    /// Begins to send a snapshot of this size, or continues where it was interrupted.
    pub(crate) fn begin_transfer(
        &mut self,
        group: usize,
        number: u64,
        term: Term,
        last: EntryId,
        bytes: u64,
    ) {
        let interrupted = self.transfers.get(&group).filter(|transfer| transfer.last == last);
        let left = interrupted.map_or(bytes, |transfer| transfer.left);
        self.transfers.insert(group, Transfer { number: Some(number), term, last, left });
    }

    /// Cuts the link. The receiver keeps the part of a snapshot that it has.
    pub(crate) fn cut(&mut self) {
        self.cuts += 1;
        self.connection += 1;
        self.transfers.values_mut().for_each(|transfer| transfer.number = None);
    }

    /// Breaks the connection, because a process at one end has stopped. Everything that was being sent is lost.
    pub(crate) fn abort_transfer(&mut self) {
        self.connection += 1;
        self.transfers.clear();
    }

    /// Sends the next piece of a snapshot. Returns how long it takes, or `None` if the snapshot is complete or was
    /// interrupted.
    pub(crate) fn pass_on(
        &mut self,
        group: usize,
        number: u64,
        conditions: &NetworkConditions,
    ) -> Option<Duration> {
        let transfer = self.transfers.get_mut(&group).filter(|transfer| transfer.number == Some(number))?;
        let Some(bandwidth) = conditions.bandwidth else {
            transfer.left = 0;
            return None;
        };
        let piece = u64::try_from(u128::from(bandwidth) * PIECE.as_micros() / 1_000_000).unwrap_or(u64::MAX);
        let piece = piece.max(1).min(transfer.left);
        transfer.left -= piece;
        (piece > 0).then(|| conditions.transit_time(piece))
    }

    /// Returns why a snapshot does not continue, and removes it.
    pub(crate) fn end_transfer(&mut self, group: usize, number: u64) -> Transit {
        match self.transfers.get(&group) {
            Some(Transfer { number: Some(current), .. }) if *current != number => Transit::Superseded,
            Some(Transfer { number: Some(_), .. }) => {
                self.transfers.remove(&group);
                Transit::Done
            }
            Some(Transfer { number: None, .. }) | None => Transit::Interrupted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the conditions of a link with 1,000 bytes per second.
    fn narrow() -> NetworkConditions {
        NetworkConditions { bandwidth: Some(1_000), ..NetworkConditions::fair() }
    }

    /// Sends pieces of a snapshot until it ends, but at most `pieces`. Returns how long that took.
    fn pass(link: &mut Link, number: u64, pieces: usize) -> Duration {
        std::iter::from_fn(|| link.pass_on(0, number, &narrow())).take(pieces).sum()
    }

    #[test]
    fn messages_wait_for_those_before_them() {
        let mut link = Link::default();
        assert_eq!(link.pass(SECOND, 500, &narrow()), SECOND / 2);
        assert_eq!(link.pass(SECOND, 500, &narrow()), SECOND);
        assert_eq!(link.pass(SECOND * 9, 500, &narrow()), SECOND / 2);
        assert_eq!(
            link.pass(SECOND * 9, 500, &NetworkConditions::fair()),
            SECOND / 2,
            "but takes no time itself"
        );
    }

    #[test]
    fn a_snapshot_goes_on_where_the_link_was_cut_and_from_its_beginning_after_a_restart() {
        let (mut link, term, last) = (Link::default(), Term(2), EntryId::new(2, 7));
        link.begin_transfer(0, 1, term, last, 1_000);
        assert!(link.has_transfer(0, term) && !link.has_transfer(0, Term(3)));
        assert_eq!(pass(&mut link, 1, 4), SECOND * 4 / 10);
        link.cut();
        assert_eq!((link.pass_on(0, 1, &narrow()), link.end_transfer(0, 1)), (None, Transit::Interrupted));
        link.begin_transfer(0, 2, term, last, 1_000);
        assert_eq!(pass(&mut link, 2, 100), SECOND * 6 / 10);
        assert_eq!(link.end_transfer(0, 2), Transit::Done);

        link.begin_transfer(0, 3, term, last, 1_000);
        pass(&mut link, 3, 4);
        link.abort_transfer();
        link.begin_transfer(0, 4, term, last, 1_000);
        assert_eq!(link.end_transfer(0, 3), Transit::Superseded);
        assert_eq!(pass(&mut link, 4, 100), SECOND);
    }

    #[test]
    fn without_descriptors_only_what_is_connected_stays_connected() {
        let mut link = Link::default();
        assert!(link.connect(false));
        link.connection += 1;
        assert!(!link.connect(false));
        assert!(link.connect(true) && link.connect(false));
    }
}
