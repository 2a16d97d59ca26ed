//! Reports of the applier's thread, kept until the loop takes them.
//!
//! The applier answers the clients itself, so the loop need not know at once that a batch is finished. It takes the
//! report in its next turn. The applier wakes the loop only if it waits for the report.

use crate::{env::sync::Mutex, runtime::driver::jobs::ApplyReport};

/// Collects the applier's reports until the loop takes them.
#[derive(Default)]
pub(crate) struct ApplyReports {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The combined report of all batches since the loop last took one.
    report: Option<Box<ApplyReport>>,
    /// Whether the loop waits for the next report.
    is_awaited: bool,
}

impl ApplyReports {
    /// Adds a report of the applier. Returns whether the loop must be woken for it.
    pub(crate) fn put(&self, report: ApplyReport) -> bool {
        let mut state = self.state.lock();
        let is_urgent = report.snapshot_task.is_some();
        match &mut state.report {
            Some(before) => before.extend(report),
            before @ None => *before = Some(Box::new(report)),
        }
        std::mem::take(&mut state.is_awaited) || is_urgent
    }

    /// Returns the combined report since the last call. If there is none and `is_awaited` is set, the next
    /// [`put`](Self::put) returns `true`.
    pub(crate) fn take(&self, is_awaited: bool) -> Option<ApplyReport> {
        let mut state = self.state.lock();
        state.is_awaited = is_awaited && state.report.is_none();
        state.report.take().map(|report| *report)
    }
}

impl ApplyReport {
    /// Adds a later report to this one.
    fn extend(&mut self, later: Self) {
        let Self {
            applied,
            epoch,
            next_deadline,
            session_usage,
            failure,
            entries,
            batches,
            restored,
            responses,
            answers,
            snapshot_task,
            times,
            behind,
        } = later;
        if applied.is_some() {
            (self.applied, self.next_deadline, self.session_usage) = (applied, next_deadline, session_usage);
        }
        self.epoch = self.epoch.max(epoch);
        (self.failure, self.behind) = (failure, behind);
        self.entries += entries;
        self.batches += batches;
        self.restored += restored;
        self.responses += responses;
        self.answers += answers;
        self.snapshot_task = snapshot_task.or(self.snapshot_task.take());
        self.times.extend(&times);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::LogIndex;

    fn report(applied: u64) -> ApplyReport {
        ApplyReport { applied: Some(LogIndex(applied)), entries: 1, ..ApplyReport::default() }
    }

    #[test]
    fn nobody_is_woken_who_does_not_wait() {
        let reports = ApplyReports::default();
        assert!(!reports.put(report(1)));
        assert!(reports.take(true).is_some());
        assert!(!reports.put(report(2)), "what it waited for it has just been given");
        assert!(reports.take(false).is_some());
        assert!(reports.take(true).is_none());
        assert!(reports.put(report(3)));
        assert!(!reports.put(report(4)), "once is enough");
    }

    #[test]
    fn several_reports_become_one() {
        let reports = ApplyReports::default();
        reports.put(report(1));
        reports.put(report(2));
        reports.put(ApplyReport { answers: 1, ..ApplyReport::default() });
        let report = reports.take(false).unwrap();
        assert_eq!((report.applied, report.entries, report.answers), (Some(LogIndex(2)), 2, 1));
    }
}
