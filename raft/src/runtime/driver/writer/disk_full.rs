//! Handles a full storage: the node refuses commands, tries to transfer leadership, and checks for free space now and
//! then. Reads, elections and changes of membership go on.

use slog::debug;

use crate::{
    consensus::StateRole,
    health::{Kind, raise},
    runtime::driver::{Driver, jobs::WriteJob},
};

/// The maximum number of ticks between two attempts to free space. Each attempt may write as much as a whole segment of
/// the log.
const WAIT_MAX: u64 = 64;

/// Whether the storage is full.
#[derive(Default)]
pub(crate) struct DiskFull {
    /// `None` while there is room. Boxed, because that is usual.
    shortage: Option<Box<Shortage>>,
}

/// A full storage, and when to check again.
#[derive(Default)]
struct Shortage {
    /// The reason from the writer's last report.
    reason: String,
    /// The number of attempts since the storage became full.
    looks: usize,
    /// The tick of the next attempt, and the wait after it.
    next_retry: u64,
    wait: u64,
}

impl DiskFull {
    pub(crate) fn is_short(&self) -> bool {
        self.shortage.is_some()
    }

    /// Returns whether it is time for another attempt. Each wait is twice as long as the one before.
    fn take_retry_due(&mut self, now: u64) -> bool {
        let Some(shortage) = self.shortage.as_mut().filter(|shortage| now >= shortage.next_retry) else {
            return false;
        };
        shortage.looks += 1;
        shortage.wait = (2 * shortage.wait).clamp(1, WAIT_MAX);
        shortage.next_retry = now + shortage.wait;
        true
    }

    /// Returns the number of attempts since the storage became full.
    fn looks(&self) -> usize {
        self.shortage.as_ref().map_or(0, |shortage| shortage.looks)
    }
}

impl Driver {
    /// Processes the writer's report: the reason why the storage is full, or `None` if it has room.
    pub(crate) fn record_disk_space(&mut self, shortage: Option<String>) {
        if shortage.is_none() && !self.disk_full.is_short() {
            return;
        }
        self.raw.set_storage_full(shortage.is_some());
        if let Some(reason) = shortage {
            self.disk_full.shortage.get_or_insert_default().reason = reason;
            return self.warn_of_full_storage();
        }
        self.disk_full.shortage = None;
        self.conditions.clear(Kind::DiskFull);
    }

    fn warn_of_full_storage(&self) {
        if let Some(Shortage { reason, .. }) = self.disk_full.shortage.as_deref() {
            raise!(
                self.conditions,
                Kind::DiskFull,
                "the disk is full, so this node refuses commands: free some space ({reason})"
            );
        }
    }

    /// Checks for free space in some ticks while the storage is full.
    pub(crate) fn tick_disk_full(&mut self) {
        if !self.disk_full.take_retry_due(self.counters.ticks) {
            return;
        }
        self.warn_of_full_storage();
        self.write_jobs.push(WriteJob::ReclaimSpace);
        if self.disk_full.looks() == 1 {
            // A snapshot allows the storage to reuse old segments of the log for the next entries.
            self.hurry_snapshot();
        }
        if self.raw.role() == StateRole::Leader {
            self.transfer_if_disk_full();
        }
    }

    /// Tries to transfer leadership to a node that may have room. A node that is full does not take over, so this tries
    /// another one each time.
    fn transfer_if_disk_full(&mut self) {
        let successors = self.successors();
        let Some((to, _)) = successors.get(self.disk_full.looks() % successors.len().max(1)) else { return };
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
        let mut disk_full = DiskFull::default();
        assert!(!disk_full.take_retry_due(5));
        disk_full.shortage = Some(Box::default());
        let looks: Vec<_> = (5..300).filter(|now| disk_full.take_retry_due(*now)).collect();
        assert_eq!(looks, [5, 6, 8, 12, 20, 36, 68, 132, 196, 260]);
    }
}
