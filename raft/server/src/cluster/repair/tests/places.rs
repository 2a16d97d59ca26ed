//! Tests for how a log detects a corrupt region and what it still knows about it.

use std::{
    ffi::OsStr,
    time::{Duration, Instant},
};

use super::*;
use crate::{
    cluster::repair::scrubber::Scrubber,
    consensus::Term,
    log::internals::{LogRepair as _, ReaderRepair as _},
};

pub(super) const OTHER: GroupId = GroupId(1);

/// Writes two groups over several segments: small and large frames, votes, replaced entries, and a
/// compaction.
pub(super) fn busy_log(log: &DiskLog, storage: &mut DiskStorage) {
    let mut other =
        log.group(OTHER, storage.reader().summary().replica.map(NodeId).unwrap(), members()).unwrap();
    for index in 1..=40 {
        append(storage, [(index, 1)], index - 1);
        append(&mut other, [(index, 1)], 0);
    }
    compact(storage, 10, 5);
    append(storage, (41..=120).map(|index| (index, 1)), 40);
    append(&mut other, (41..=80).map(|index| (index, 1)), 0);
    append(storage, (100..=130).map(|index| (index, 2 + index / 110)), 99);
    for index in 131..=135 {
        append(storage, [(index, 3)], 130);
    }
    let hard_state =
        Some(HardState { term: Term(9), vote: Some(NodeId(3)), ..storage.reader().hard_state() });
    storage.write(&Ready { hard_state, must_sync: true, ..Ready::default() }).unwrap();
}

/// Returns the state of both groups, excluding payloads and corruption flags.
pub(super) fn structure(server: &Server) -> [(HardState, LogSummary); 2] {
    [MAIN, OTHER].map(|group| {
        let reader = server.log.reader(group).unwrap().unwrap();
        (
            reader.hard_state(),
            LogSummary { corrupt: Vec::new(), is_snapshot_corrupt: false, ..reader.summary() },
        )
    })
}

/// Checks that a corrupt copy of [`busy_log`] has the same structure as `intact`, and can be repaired from
/// `peer`.
pub(super) fn check_heals(mut own: Server, intact: &Server, peer: &Server, place: &str) {
    assert_eq!(structure(&own), structure(intact), "{place}");
    let progress = own.repairer.round(&own.log, &[MAIN, OTHER], &others([peer]));
    assert_eq!(progress, [(MAIN, RepairState::Repaired), (OTHER, RepairState::Repaired)], "{place}");
    append(&mut own.log.group(MAIN, NodeId(1), members()).unwrap(), [(136, 9)], 130);
    let report = crate::log::inspect(own.directory.path()).unwrap();
    assert!(!report.is_corrupt(), "{place}: {:?}", report.corruption);
    let again = Server::open(&own.image());
    assert_eq!(again.log.corrupt_groups().unwrap(), [], "{place}");
    assert!(again.held().ends_with("135@3 136@9"), "{place}");
}

pub(super) fn segments(image: &Image) -> impl Iterator<Item = (&OsString, &Vec<u8>)> {
    image.0.iter().filter(|(name, _)| name.to_string_lossy().starts_with("segment"))
}

#[test]
fn votes_and_entry_ids_survive_unreadable_page() {
    let image = Image::written(1, false, busy_log);
    let (intact, peer) = (Server::open(&image), Server::open(&Image::written(2, true, busy_log)));
    assert!(segments(&image).count() > 1);
    for (name, bytes) in segments(&image) {
        for page in 0..bytes.len() / PAGE {
            let files = Observed::default();
            files.make_unreadable(name, page as u64);
            check_heals(Server::open_in(&files, &image), &intact, &peer, &format!("page {page} of {name:?}"));
        }
    }
}

#[test]
fn votes_and_entry_ids_survive_bit_flip() {
    let image = Image::written(1, false, busy_log);
    let (intact, peer) = (Server::open(&image), Server::open(&Image::written(2, true, busy_log)));
    for (name, bytes) in segments(&image) {
        for at in (0..bytes.len()).filter(|at| bytes[*at] != 0 && bytes[*at] != b'.').step_by(251) {
            let mut flipped = image.clone();
            flipped.0.get_mut(name).unwrap()[at] ^= 4;
            check_heals(Server::open(&flipped), &intact, &peer, &format!("byte {at} of {name:?}"));
        }
    }
}

#[test]
fn idle_log_confirms_last_write() {
    let with_thread = DiskOptions { overrides: Overrides::default(), ..options(&Observed::default()) };
    let server = Server::try_open(with_thread, &Image::with_terms(1, true, &[1], 1)).unwrap();
    append(&mut server.log.group(MAIN, NodeId(1), members()).unwrap(), [(2, 1)], 1);
    let deadline = Instant::now() + Duration::from_secs(60);
    while Server::open(&server.image().corrupt("2@1")).summary().corrupt[0].is_unconfirmed {
        assert!(Instant::now() < deadline, "the write was never confirmed");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Returns the log of a server that was killed at `call` while rolling over to its second segment.
fn killed_at(call: &str) -> Image {
    let (directory, files) = (tempfile::tempdir().unwrap(), Observed::default());
    let log = DiskLog::open(directory.path(), options(&files), logging::discard()).unwrap();
    let mut storage = log.group(MAIN, NodeId(1), members()).unwrap();
    files.fail_once(call, io::ErrorKind::Other);
    let ready = |index| Ready {
        entries: vec![Entries::try_from(vec![entry(index, 1)]).unwrap()],
        must_sync: true,
        ..Ready::default()
    };
    (1..).take_while(|index| storage.write(&ready(*index)).is_ok()).for_each(drop);
    Image::of(directory.path())
}

#[test]
fn segment_rollover_survives_crash_and_bad_page() {
    let peer = Server::open(&Image::with_terms(2, true, &[1; 100], 0));
    let other =
        Image::with_terms(1, true, &[1; 200], 0).0.remove(OsStr::new("segment-0000000000000003")).unwrap();
    // Before the seal, before the first write to the new segment, and after it.
    for call in ["sync directory", "write segment-0000000000000002", "sync segment-0000000000000002"] {
        let image = killed_at(call);
        assert_eq!(segments(&image).count(), 2);
        let held = Server::open(&image).held();
        for (name, page) in segments(&image).flat_map(|(name, _)| (0..8).map(move |page| (name, page * PAGE)))
        {
            let flip = |bytes: &mut [u8]| bytes[22] ^= 1;
            let make_stale = |bytes: &mut [u8]| bytes.copy_from_slice(&other[page..][..PAGE]);
            for corruption in [&flip as &dyn Fn(&mut [u8]), &make_stale, &|bytes| bytes.fill(0)] {
                let mut image = image.clone();
                corruption(&mut image.0.get_mut(name).unwrap()[page..][..PAGE]);
                let mut own = Server::open(&image);
                assert_eq!(
                    (own.repair(&others([&peer])), own.held()),
                    (None, held.clone()),
                    "{call}: {page} of {name:?}"
                );
                let next = own.summary().last + 1;
                append(&mut own.log.group(MAIN, NodeId(1), members()).unwrap(), [(next, 1)], 0);
                assert_eq!(Server::open(&own.image()).held(), own.held());
            }
        }
    }
}

#[test]
fn unreadable_page_that_may_hold_the_last_copy_is_not_overwritten() {
    let (image, files) = (Image::with_terms(1, false, &[1, 1], 1), Observed::default());
    files.make_unreadable(segments(&image).next().unwrap().0, 1);
    let own = Server::open_in(&files, &image);
    append(&mut own.log.group(OTHER, NodeId(1), members()).unwrap(), [(1, 1)], 0);
    assert_eq!(own.held(), "!1@1 !2@1");
    assert_eq!(Server::open(&own.image()).held(), "1@1 2@1");
    let mut image = own.image();
    image.0.remove(OsStr::new("segment-0000000000000002")).unwrap();
    assert!(
        Server::try_open(options(&Observed::default()), &image).is_err(),
        "the first segment must still be sealed"
    );
}

#[test]
fn segment_check_destroys_nothing_when_all_reads_fail() {
    let files = Observed::default();
    let own = Server::open_in(&files, &Image::with_terms(1, true, &[1, 1], 2));
    files.fail_reads(&[io::ErrorKind::Other]);
    let mut check = own.log.begin_check_in(1..=1).unwrap().unwrap();
    check.read(u64::MAX).unwrap();
    own.log.finish_check(check).unwrap();
    files.fail_reads(&[]);
    assert_eq!(Server::open(&own.image()).held(), "1@1 2@1");
}

#[test]
fn out_of_memory_is_not_treated_as_corruption() {
    let files = Observed::default();
    let own = Server::open_in(&files, &Image::with_terms(1, true, &[1, 1], 2));
    // After the first error, the log reads the entries one by one.
    for errors in [&[io::ErrorKind::OutOfMemory][..], &[io::ErrorKind::Other, io::ErrorKind::OutOfMemory]] {
        files.fail_reads(errors);
        assert!(!own.reader().entries(LogIndex(1), LogIndex(2), usize::MAX).unwrap_err().is_fatal());
        assert_eq!(own.summary().corrupt, []);
    }
}

#[test]
fn out_of_memory_is_not_treated_as_lost_header() {
    let files = Observed::default();
    files.fail_reads(&[io::ErrorKind::Other, io::ErrorKind::OutOfMemory]);
    let error = Server::try_open(options(&files), &Image::with_terms(1, true, &[1, 1], 2)).err().unwrap();
    assert!(!error.is_corruption(), "{error}");
}

#[test]
fn suspect_segment_is_rechecked_after_out_of_memory() {
    let files = Observed::default();
    let own = Server::open_in(&files, &Image::with_terms(1, true, &[1, 1], 2));
    files.fail_reads(&[io::ErrorKind::Other]);
    own.reader().entries(LogIndex(1), LogIndex(2), usize::MAX).unwrap_err();
    files.fail_reads(&[io::ErrorKind::OutOfMemory]);
    for _ in 0..2 {
        own.log.check_suspect_segments().unwrap_err();
    }
}

/// Writes to another group until the main group is relocated to the end of the log. Returns the files at that
/// point, with the new copy of entry 2 corrupted.
fn with_torn_copy(log: &DiskLog) -> Image {
    let newest_copy = |image: &Image| {
        segments(image).filter(|(_, bytes)| last_position(bytes, "<2@1>").is_some()).last().unwrap().0.clone()
    };
    let before = newest_copy(&Image::of(log.end().unwrap().0.parent().unwrap()));
    let mut busy = log.group(OTHER, NodeId(1), members()).unwrap();
    for index in (busy.reader().summary().last + 1..5_000).step_by(60) {
        append(&mut busy, (index..index + 60).map(|index| (index, 5)), index);
        let image = Image::of(log.end().unwrap().0.parent().unwrap());
        if newest_copy(&image) != before {
            return image.corrupt("2@1");
        }
        let last = EntryId::new(5, index);
        busy.compact(Snapshot { last, membership: members(), data: Vec::new().into() }, 0).unwrap();
    }
    panic!("the main group was not moved");
}

#[test]
fn torn_group_relocation_loses_no_entries() {
    let mut torn = None;
    Image::written(1, false, |log, storage| {
        append(storage, [(1, 1), (2, 1)], 2);
        torn = Some(with_torn_copy(log));
    });
    assert_eq!(Server::open(&torn.unwrap()).held(), "1@1 2@1");
}

#[test]
fn group_relocation_preserves_corrupt_entries() {
    let own = Server::open(&Image::with_terms(1, true, &[1, 1, 1], 3).corrupt("1@1"));
    with_torn_copy(&own.log);
    let mut busy = own.log.group(OTHER, NodeId(1), members()).unwrap();
    let next = busy.reader().summary().last + 1;
    append(&mut busy, [(next, 5)], 0);
    let mut own = Server::open(&own.image());
    assert!(!own.image().0.contains_key(OsStr::new("segment-0000000000000001")));
    assert_eq!((own.held().as_str(), own.summary().corrupt[0].is_unconfirmed), ("!1@1 2@1 3@1", false));
    assert_eq!(own.repair(&others([&Server::open(&Image::with_terms(2, true, &[1], 1))])), None);
    assert_eq!(Server::open(&own.image()).held(), "1@1 2@1 3@1");
}

#[test]
fn corrupt_relocation_keeps_segments_left_by_crash() {
    let mut before = None;
    let mut image = Image::written(1, false, |log, storage| {
        append(storage, [(1, 1), (2, 1)], 2);
        before = Some(with_torn_copy(log));
        let mut busy = log.group(OTHER, NodeId(1), members()).unwrap();
        let last = busy.reader().summary().last;
        (last + 1..last + 4).for_each(|index| append(&mut busy, [(index, 5)], last));
    });
    // The log marked its first segments as obsolete, but crashed before deleting them.
    image.0.retain(|name, _| !name.to_string_lossy().starts_with("spare"));
    for (name, bytes) in segments(&before.unwrap()) {
        image.0.entry(name.clone()).or_insert_with(|| bytes.clone());
    }
    let own = Server::open(&image.corrupt("2@1"));
    assert_eq!(own.held(), "1@1 2@1");
    assert_eq!(Server::open(&own.image()).held(), "1@1 2@1");
}

#[test]
fn scrubber_finds_corruption_in_open_log() {
    let image = |node| {
        Image::written(node, true, |_, storage| {
            append(storage, (1..=6).map(|index| (index, 1)), 6);
            compact(storage, 2, 0);
        })
    };
    let (mut own, peer) = (Server::open(&image(1)), Server::open(&image(2)));
    let _running = own.log.group(MAIN, NodeId(1), members()).unwrap();
    for (name, bytes) in image(1).corrupt("4@1").corrupt("6@1").corrupt("state 2").0 {
        fs::OpenOptions::new()
            .write(true)
            .open(own.directory.path().join(name))
            .and_then(|mut file| io::Write::write_all(&mut file, &bytes))
            .unwrap();
    }
    assert_eq!(own.log.corrupt_groups().unwrap(), []);
    let mut scrubber = Scrubber::new(Some(Duration::ZERO), u64::MAX);
    let deadline = Instant::now() + Duration::from_secs(60);
    while own.summary().corrupt.len() < 2 {
        assert!(Instant::now() < deadline, "{:?}", own.summary());
        scrubber.step(&own.log);
    }
    assert_eq!(own.log.corrupt_groups().unwrap(), [MAIN]);
    assert_eq!(own.repair(&others([&peer])).unwrap(), "a snapshot with 3");
    assert_eq!(own.held(), "3@1 4@1 5@1 6@1", "entries do not wait for the snapshot");
}

/// Resizes one file of an open log.
fn resize(server: &Server, name: &OsStr, size: usize) {
    let file = fs::OpenOptions::new().write(true).open(server.directory.path().join(name)).unwrap();
    file.set_len(size as u64).unwrap();
}

/// Checks all segments, like a scrubber pass.
fn scrub(log: &DiskLog) {
    for sequence in 1..=log.last_segment().unwrap() {
        let Some(mut check) = log.begin_check_in(sequence..=sequence).unwrap() else { continue };
        check.read(u64::MAX).unwrap();
        log.finish_check(check).unwrap();
    }
}

#[test]
fn scrubbed_log_reopens_after_segment_resize() {
    let image = Image::written(1, true, busy_log);
    let (intact, peer) = (Server::open(&image), Server::open(&Image::written(2, true, busy_log)));
    for (name, bytes) in segments(&image) {
        for size in [bytes.len() - PAGE, bytes.len() - 1, 3 * PAGE, PAGE, 30, 0, 2 * bytes.len()] {
            let (own, place) = (Server::open(&image), format!("{size} bytes of {name:?}"));
            resize(&own, name, size);
            scrub(&own.log);
            let restarted = Server::try_open(options(&Observed::default()), &own.image());
            check_heals(restarted.unwrap_or_else(|error| panic!("{place}: {error}")), &intact, &peer, &place);
            check_heals(own, &intact, &peer, &place);
        }
    }
}

#[test]
fn scrubbed_log_reopens_after_losing_both_headers() {
    let mut image = Image::with_terms(1, true, &[1, 1], 2);
    let own = Server::open(&image);
    let (name, bytes) = image.0.iter_mut().find(|(_, bytes)| !bytes.is_empty()).unwrap();
    for start in [0, PAGE] {
        bytes[start + 22] ^= 1;
    }
    fs::write(own.directory.path().join(name), bytes).unwrap();
    assert!(Server::try_open(options(&Observed::default()), &own.image()).is_err());
    scrub(&own.log);
    assert_eq!(Server::open(&own.image()).held(), "1@1 2@1");
}

#[test]
fn truncated_spare_file_does_not_become_segment() {
    let own = Server::open(&Image::with_terms(1, true, &[1], 1));
    let mut storage = own.log.group(MAIN, NodeId(1), members()).unwrap();
    let mut spares_cut = 0;
    for first in (2..).step_by(30).take(20) {
        append(&mut storage, (first..first + 30).map(|index| (index, 1)), 0);
        for name in own.image().0.keys().filter(|name| name.to_string_lossy().starts_with("spare")) {
            resize(&own, name, 7 * PAGE);
            spares_cut += 1;
        }
        assert_eq!(Server::open(&own.image()).summary().last, first + 29);
    }
    assert!(spares_cut > 0 && own.log.last_segment().unwrap() > 1);
}
