//! Tests how `Progress` reacts to follower responses and timeouts.

use super::*;
use crate::{EntryId, Membership, SnapshotData};

fn replicating(matched: u64, next: u64) -> Progress {
    let mut progress = Progress::new(LogIndex(matched + 1));
    progress.on_accepted(LogIndex(matched));
    progress.replicate(Inflight::new(4, 1000));
    progress.on_append_sent(LogIndex(next - 1), 10);
    progress
}

/// Simulates a periodic heartbeat and its response.
fn heartbeat(progress: &mut Progress) {
    progress.on_heartbeat_due();
    progress.on_heartbeat_answered();
}

/// Returns a follower that is receiving a snapshot at index 50.
fn receiving() -> Progress {
    let snapshot = Snapshot {
        last: EntryId::new(1, 50),
        membership: Membership::default(),
        data: SnapshotData::default(),
    };
    let mut progress = Progress::new(LogIndex(1));
    progress.on_snapshot_sent(Arc::new(snapshot), Tick(0));
    progress
}

#[test]
fn reordered_response_keeps_next_beyond_matched() {
    let mut progress = replicating(5, 9);
    assert!(progress.on_accepted(LogIndex(8)));
    assert!(!progress.on_accepted(LogIndex(6)), "the acknowledgment is stale");
    assert_eq!((progress.matched, progress.next), (LogIndex(8), LogIndex(9)));
    let late = progress.on_rejected(LogIndex(7), LogIndex(2));
    assert_eq!((late, progress.next), (Rejection::Stale, LogIndex(9)), "7 is below the match index");
}

#[test]
fn unacknowledged_append_is_probed_once_per_heartbeat() {
    let mut progress = replicating(5, 9);
    progress.on_heartbeat_answered();
    assert_eq!(progress.take_empty_append(), None, "the heartbeat was sent before the append");
    heartbeat(&mut progress);
    progress.on_heartbeat_answered();
    progress.on_heartbeat_due();
    assert_eq!((progress.take_empty_append(), progress.take_empty_append()), (Some(LogIndex(8)), None));
    heartbeat(&mut progress);
    assert_eq!(progress.on_rejected(LogIndex(8), LogIndex(7)), Rejection::Behind);
    assert_eq!((progress.matched, progress.next), (LogIndex(5), LogIndex(8)), "only entry 8 was lost");
}

#[test]
fn append_that_is_acknowledged_in_time_is_not_probed() {
    let mut progress = replicating(5, 9);
    progress.on_heartbeat_due();
    progress.on_accepted(LogIndex(8));
    progress.on_append_sent(LogIndex(9), 10);
    progress.on_heartbeat_answered();
    assert_eq!(progress.take_empty_append(), None);
}

#[test]
fn rejection_never_moves_the_next_index_below_the_match_index() {
    let mut progress = replicating(5, 9);
    assert_eq!(progress.on_rejected(LogIndex(8), LogIndex(1)), Rejection::Behind);
    assert_eq!(progress.next, LogIndex(6));
}

#[test]
fn match_index_is_reset_when_a_follower_lost_acknowledged_entries() {
    let mut progress = replicating(5, 6);
    let before = format!("{progress:?}");
    assert_eq!(progress.on_rejected(LogIndex(5), LogIndex(2)), Rejection::Acknowledged);
    assert_eq!(format!("{progress:?}"), before, "the rejection may be stale");
    assert!(progress.on_entries_lost(0, LogIndex(2)));
    assert_eq!((progress.matched, progress.next), (LogIndex::ZERO, LogIndex(3)));
    progress.on_accepted(LogIndex(5));
    assert!(!progress.on_entries_lost(0, LogIndex(2)), "the report is a duplicate");
    assert_eq!(progress.matched, LogIndex(5));
}

#[test]
fn rejection_is_ignored_while_a_snapshot_is_in_flight() {
    let mut progress = receiving();
    let before = format!("{progress:?}");
    assert_eq!(progress.on_rejected(LogIndex(9), LogIndex(3)), Rejection::Stale);
    assert_eq!(format!("{progress:?}"), before);
}

#[test]
fn snapshot_times_out_only_if_no_progress_is_reported() {
    let mut progress = receiving();
    for now in (4..40).step_by(4).map(Tick) {
        progress.tick_snapshot(now, 5);
        progress.on_snapshot_status(SnapshotStatus::InProgress, now);
    }
    progress.tick_snapshot(Tick(40), 5);
    assert!(matches!(progress.state, ProgressState::Snapshot { .. }));
    progress.tick_snapshot(Tick(41), 5);
    assert!(matches!(progress.state, ProgressState::Probe { .. }));
}

#[test]
fn failed_snapshot_is_followed_by_probe() {
    let mut progress = receiving();
    assert!(!progress.may_append());
    progress.on_snapshot_status(SnapshotStatus::Failure, Tick(1));
    assert_eq!(progress.next, LogIndex(1));
    heartbeat(&mut progress);
    assert_eq!((progress.take_empty_append(), progress.may_append()), (None, true), "a probe is enough");
}
