//! Handles a full storage: the node refuses commands, tries to transfer leadership, and checks for free space now and
//! then. Reads, elections and changes of membership go on.

use slog::{debug, info, warn};

use crate::{
    consensus::RoleKind,
    runtime::driver::{Driver, jobs::WriteJob},
    util::alarm::Alarm,
};

/// The maximum number of ticks between two attempts to free space. Each attempt may write as much as a whole segment of
/// the log.
const WAIT_MAX: u64 = 64;

/// Whether the storage is full.
#[derive(Default)]
pub(crate) struct Room {
    /// `None` while there is room. Boxed, because that is usual.
    shortage: Option<Box<Shortage>>,
    alarm: Alarm,
}

/// A full storage, and when to check again.
#[derive(Default)]
struct Shortage {
    /// The reason from the writer's last report.
    reason: String,
    /// The number of attempts since the storage became full.
    looks: usize,
    /// The tick of the next attempt, and the wait after it.
    next_look: u64,
    wait: u64,
}

impl Room {
    pub(crate) fn is_short(&self) -> bool {
        self.shortage.is_some()
    }

    /// Returns whether it is time for another attempt. Each wait is twice as long as the one before.
    fn take_time_to_look(&mut self, now: u64) -> bool {
        let Some(shortage) = self.shortage.as_mut().filter(|shortage| now >= shortage.next_look) else {
            return false;
        };
        shortage.looks += 1;
        shortage.wait = (2 * shortage.wait).clamp(1, WAIT_MAX);
        shortage.next_look = now + shortage.wait;
        true
    }

    /// Returns the number of attempts since the storage became full.
    fn looks(&self) -> usize {
        self.shortage.as_ref().map_or(0, |shortage| shortage.looks)
    }
}

impl Driver {
    /// Processes the writer's report: the reason why the storage is full, or `None` if it has room.
    pub(crate) fn note_room(&mut self, shortage: Option<String>) {
        if shortage.is_none() && !self.room.is_short() {
            return;
        }
        self.raw.set_storage_full(shortage.is_some());
        if let Some(reason) = shortage {
            self.room.shortage.get_or_insert_default().reason = reason;
            return self.warn_of_full_storage();
        }
        self.room.shortage = None;
        if let Some(lasted) = self.room.alarm.clear(self.time()) {
            info!(self.logger, # "resolved", "the disk has free space again, after {lasted:.0?}: commands are accepted");
        }
    }

    fn warn_of_full_storage(&mut self) {
        let now = self.time();
        if let Some(Shortage { reason, .. }) = self.room.shortage.as_deref()
            && self.room.alarm.raise(now)
        {
            warn!(self.logger, "the disk is full, so this node refuses commands: free some space ({reason})");
        }
    }

    /// Checks for free space in some ticks while the storage is full.
    pub(crate) fn tick_room(&mut self) {
        if !self.room.take_time_to_look(self.counters.ticks) {
            return;
        }
        self.warn_of_full_storage();
        self.write_jobs.push(WriteJob::LookForRoom);
        if self.room.looks() == 1 {
            // A snapshot allows the storage to reuse old segments of the log for the next entries.
            self.hurry_snapshot();
        }
        if self.raw.role() == RoleKind::Leader {
            self.hand_over_for_room();
        }
    }

    /// Tries to transfer leadership to a node that may have room. A node that is full does not take over, so this tries
    /// another one each time.
    fn hand_over_for_room(&mut self) {
        let successors = self.successors();
        let Some((to, _)) = successors.get(self.room.looks() % successors.len().max(1)) else { return };
        match self.raw.transfer_leader(*to) {
            Ok(()) => debug!(self.logger, "storage is full -> try to transfer leadership"; "to" => %to),
            Err(error) => debug!(self.logger, "{error} -> stay the leader with full storage"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_looked_for_ever_more_rarely_and_not_at_all_if_there_is_some() {
        let mut room = Room::default();
        assert!(!room.take_time_to_look(5));
        room.shortage = Some(Box::default());
        let looks: Vec<_> = (5..300).filter(|now| room.take_time_to_look(*now)).collect();
        assert_eq!(looks, [5, 6, 8, 12, 20, 36, 68, 132, 196, 260]);
    }
}
