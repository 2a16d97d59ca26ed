//! What a log knows about a damaged place, and how it finds one.

use std::{
    ffi::OsStr,
    time::{Duration, Instant},
};

use super::*;
use crate::{consensus::Term, repair::Scrubber};

const OTHER: GroupId = GroupId(1);

/// Writes two groups over several segments: small and large frames, votes, replaced entries, and a compaction.
fn busy_log(log: &DiskLog, storage: &mut DiskStorage) {
    let mut other =
        log.group(OTHER, storage.reader().summary().replica.map(NodeId).unwrap(), members()).unwrap();
    for index in 1..=40 {
        append(storage, [(index, 1)], index - 1);
        append(&mut other, [(index, 1)], 0);
    }
    compact(storage, 10, 5);
    append(storage, (41..=120).map(|index| (index, 1)), 40);
    append(storage, (100..=130).map(|index| (index, 2 + index / 110)), 99);
    for index in 131..=135 {
        append(storage, [(index, 3)], 130);
    }
    let hard_state =
        Some(HardState { term: Term(9), vote: Some(NodeId(3)), ..storage.reader().hard_state() });
    storage.write(&Ready { hard_state, must_sync: true, ..Ready::default() }).unwrap();
}

/// Returns everything about both groups except the payloads and the damage.
fn structure(server: &Server) -> [(HardState, LogSummary); 2] {
    [MAIN, OTHER].map(|group| {
        let reader = server.log.reader(group).unwrap().unwrap();
        (
            reader.hard_state(),
            LogSummary { damaged: Vec::new(), is_snapshot_damaged: false, ..reader.summary() },
        )
    })
}

/// Checks that a damaged copy of [`busy_log`] knows all that `intact` knows, and is repaired by `peer`.
fn check_heals(mut own: Server, intact: &Server, peer: &Server, place: &str) {
    assert_eq!(structure(&own), structure(intact), "{place}");
    let progress = own.repairer.round(&own.log, &[MAIN, OTHER], &others([peer]));
    assert_eq!(progress, [(MAIN, Progress::Repaired), (OTHER, Progress::Repaired)], "{place}");
    append(&mut own.log.group(MAIN, NodeId(1), members()).unwrap(), [(136, 9)], 130);
    let again = Server::open(&own.image());
    assert_eq!(again.log.damaged_groups().unwrap(), [], "{place}");
    assert!(again.held().ends_with("135@3 136@9"), "{place}");
}

fn segments(image: &Image) -> impl Iterator<Item = (&OsString, &Vec<u8>)> {
    image.0.iter().filter(|(name, _)| name.to_string_lossy().starts_with("segment"))
}

#[test]
fn no_page_that_is_zero_or_unreadable_takes_a_vote_or_the_id_of_an_entry() {
    let image = Image::written(1, false, busy_log);
    let (intact, peer) = (Server::open(&image), Server::open(&Image::written(2, true, busy_log)));
    assert!(segments(&image).count() > 1);
    for (name, bytes) in segments(&image) {
        for page in 0..bytes.len() / PAGE {
            let (mut zeroed, files) = (image.clone(), Observed::default());
            zeroed.0.get_mut(name).unwrap()[page * PAGE..][..PAGE].fill(0);
            check_heals(Server::open(&zeroed), &intact, &peer, &format!("page {page} of {name:?} is zero"));
            files.make_unreadable(name, page as u64);
            check_heals(
                Server::open_in(&files, &image),
                &intact,
                &peer,
                &format!("page {page} of {name:?} is unreadable"),
            );
        }
    }
}

#[test]
fn no_flipped_byte_takes_a_vote_or_the_id_of_an_entry() {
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
fn an_idle_log_confirms_its_last_write() {
    let server = Server::open(&Image::with_terms(1, true, &[1], 1));
    append(&mut server.log.group(MAIN, NodeId(1), members()).unwrap(), [(2, 1)], 1);
    let deadline = Instant::now() + Duration::from_secs(60);
    while Server::open(&server.image().damaged("2@1")).summary().damaged[0].is_unconfirmed {
        assert!(Instant::now() < deadline, "it is never confirmed");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_confirmed_log_that_has_lost_all_its_last_pages_does_not_open() {
    let directory = tempfile::tempdir().unwrap();
    for (name, mut bytes) in Image::with_terms(1, true, &[1; 30], 1).0 {
        bytes.iter_mut().skip(2 * PAGE).for_each(|byte| *byte = 0);
        fs::write(directory.path().join(name), bytes).unwrap();
    }
    let error = crate::storage::inspect(directory.path()).unwrap().log.unwrap_err().to_string();
    assert!(error.contains("acknowledged data up to offset"), "{error}");
}

/// Returns a log before and after the write that has begun its second segment. Its first frame has `first` entries.
fn around_rotation(first: u64) -> [Image; 2] {
    let mut images = Vec::new();
    Image::written(1, false, |log, storage| {
        append(storage, (1..=first).map(|index| (index, 1)), 0);
        let mut next = first;
        while images.last().is_none_or(|image| segments(image).count() == 1) {
            next += 1;
            append(storage, [(next, 1)], 0);
            images.push(Image::of(log.directory()));
        }
    });
    images.last_chunk().unwrap().clone()
}

#[test]
fn a_lost_header_is_no_obstacle_in_a_segment_that_was_not_begun() {
    let [before, mut after] = around_rotation(1);
    let mut image = before.clone();
    let (name, mut bytes) = after.0.remove_entry(OsStr::new("segment-0000000000000002")).unwrap();
    bytes[..3 * PAGE].fill(0);
    image.0.insert(name, bytes);
    assert_eq!(Server::open(&image).held(), Server::open(&before).held());
}

#[test]
fn a_log_that_has_lost_its_header_and_its_last_pages_does_not_open() {
    // The header's copy is in an index in the first case, and in the last page in the second.
    for lost in [3..8, 1..7] {
        let directory = tempfile::tempdir().unwrap();
        let image = Image::with_terms(1, true, &[1; 50], 1);
        for (name, bytes) in segments(&image) {
            let mut bytes = bytes.clone();
            lost.clone().chain([0]).for_each(|page| bytes[page * PAGE..][..PAGE].fill(0));
            fs::write(directory.path().join(name), bytes).unwrap();
        }
        let error = crate::storage::inspect(directory.path()).unwrap().log.unwrap_err().to_string();
        assert!(error.contains("nothing else shows that the log ends here"), "{error}");
    }
}

#[test]
fn a_write_without_its_trailer_is_torn_and_needs_no_other_server() {
    let mut image = Image::with_terms(1, false, &[1, 1], 1).damaged("2@1");
    image.0.values_mut().filter(|bytes| !bytes.is_empty()).for_each(|bytes| bytes[2 * PAGE..].fill(0));
    assert_eq!(Server::open(&image).held(), "1@1");
}

#[test]
fn a_torn_write_after_an_unreadable_page_does_not_keep_the_log_from_opening() {
    let (mut image, files) = (Image::with_terms(1, false, &[1, 1], 1), Observed::default());
    let (name, bytes) = image.0.iter_mut().find(|(_, bytes)| !bytes.is_empty()).unwrap();
    bytes.copy_within(PAGE..PAGE + 32, 3 * PAGE);
    files.make_unreadable(name, 1);
    assert_eq!(Server::open_in(&files, &Server::open_in(&files, &image).image()).held(), "!1@1 !2@1");
}

#[test]
fn a_crash_while_changing_segments_and_a_bad_last_page_lose_no_record() {
    let peer = Server::open(&Image::with_terms(2, true, &[1; 200], 0));
    // The first frame has another size each time, so that the segment ends at another place.
    for first in 1..=20 {
        let [_, mut image] = around_rotation(first);
        image.0.retain(|name, _| name == "segment-0000000000000001");
        image.0.values_mut().for_each(|bytes| bytes[6 * PAGE..7 * PAGE].fill(0));
        let mut own = Server::open(&image);
        assert_eq!(own.repair(&others([&peer])), None);
        let next = own.summary().last + 1;
        append(&mut own.log.group(MAIN, NodeId(1), members()).unwrap(), [(next, 1)], 0);
        assert_eq!(Server::open(&own.image()).held(), own.held());
    }
}

/// Writes to another group until the main group has been moved to the end of the log. Returns the files at that time, with
/// the new copy of entry 2 damaged.
fn with_torn_copy(log: &DiskLog) -> Image {
    let newest_copy = |image: &Image| {
        segments(image).filter(|(_, bytes)| last_position(bytes, "<2@1>").is_some()).last().unwrap().0.clone()
    };
    let before = newest_copy(&Image::of(log.directory()));
    let mut busy = log.group(OTHER, NodeId(1), members()).unwrap();
    for index in (busy.reader().summary().last + 1..5_000).step_by(60) {
        append(&mut busy, (index..index + 60).map(|index| (index, 5)), index);
        let image = Image::of(log.directory());
        if newest_copy(&image) != before {
            return image.damaged("2@1");
        }
        let last = EntryId::new(5, index);
        busy.compact(Snapshot { last, membership: members(), data: Vec::new().into() }, 0).unwrap();
    }
    panic!("the main group was not moved");
}

#[test]
fn a_torn_copy_of_a_group_loses_none_of_its_entries() {
    let mut torn = None;
    Image::written(1, false, |log, storage| {
        append(storage, [(1, 1), (2, 1)], 2);
        torn = Some(with_torn_copy(log));
    });
    assert_eq!(Server::open(&torn.unwrap()).held(), "1@1 2@1");
}

#[test]
fn a_torn_copy_of_a_group_keeps_the_segments_of_a_repaired_entry() {
    let damaged = Image::written(1, true, |log, storage| {
        append(storage, [(1, 1), (2, 1)], 2);
        // The repair is written to a later segment than the entry.
        let mut busy = log.group(OTHER, NodeId(1), members()).unwrap();
        (1..=5)
            .for_each(|batch| append(&mut busy, (batch * 60 - 59..=batch * 60).map(|index| (index, 5)), 0));
    });
    let mut own = Server::open(&damaged.damaged("2@1"));
    assert_eq!(own.repair(&others([&Server::open(&Image::with_terms(2, true, &[1, 1], 2))])), None);
    let own = Server::open(&with_torn_copy(&own.log));
    // Each write deletes the segments that are no longer needed.
    let mut busy = own.log.group(OTHER, NodeId(1), members()).unwrap();
    let last = busy.reader().summary().last;
    (last + 1..last + 4).for_each(|index| append(&mut busy, [(index, 5)], last));
    assert_eq!(Server::open(&own.image()).held(), "1@1 2@1");
}

#[test]
fn a_damaged_copy_of_a_group_keeps_the_segments_that_a_crash_has_left() {
    let mut before = None;
    let mut image = Image::written(1, false, |log, storage| {
        append(storage, [(1, 1), (2, 1)], 2);
        before = Some(with_torn_copy(log));
        let mut busy = log.group(OTHER, NodeId(1), members()).unwrap();
        let last = busy.reader().summary().last;
        (last + 1..last + 4).for_each(|index| append(&mut busy, [(index, 5)], last));
    });
    // The log has recorded that it no longer needs its first segments, and has crashed before it deleted them.
    image.0.retain(|name, _| !name.to_string_lossy().starts_with("spare"));
    for (name, bytes) in segments(&before.unwrap()) {
        image.0.entry(name.clone()).or_insert_with(|| bytes.clone());
    }
    let own = Server::open(&image.damaged("2@1"));
    assert_eq!(own.held(), "1@1 2@1");
    assert_eq!(Server::open(&own.image()).held(), "1@1 2@1");
}

#[test]
fn the_scrubber_finds_damage_in_a_log_that_is_in_use() {
    let image = |node| {
        Image::written(node, true, |_, storage| {
            append(storage, (1..=6).map(|index| (index, 1)), 6);
            compact(storage, 2, 0);
        })
    };
    let (mut own, peer) = (Server::open(&image(1)), Server::open(&image(2)));
    let _running = own.log.group(MAIN, NodeId(1), members()).unwrap();
    for (name, bytes) in image(1).damaged("4@1").damaged("6@1").damaged("state 2").0 {
        fs::OpenOptions::new()
            .write(true)
            .open(own.directory.path().join(name))
            .and_then(|mut file| io::Write::write_all(&mut file, &bytes))
            .unwrap();
    }
    assert_eq!(own.log.damaged_groups().unwrap(), []);
    let mut scrubber = Scrubber::new(Some(Duration::ZERO), u64::MAX);
    let deadline = Instant::now() + Duration::from_secs(60);
    while own.summary().damaged.len() < 2 {
        assert!(Instant::now() < deadline, "{:?}", own.summary());
        scrubber.step(&own.log);
    }
    assert_eq!(own.log.damaged_groups().unwrap(), [MAIN]);
    assert_eq!(own.repair(&others([&peer])).unwrap(), "a snapshot with 3");
    assert_eq!(own.held(), "3@1 4@1 5@1 6@1", "entries do not wait for the snapshot");
}
