//! Tests that make every page range of a small log lost, misplaced or stale, with and without a torn write.

use std::ops::Range;

use super::{
    places::{OTHER, busy_log, check_heals, segments, structure},
    *,
};
use crate::{consensus::Term, log::internals::LogRepair as _};

/// Corrupts a byte range of a segment.
type Fault = fn(&mut [u8], Range<usize>);

const FAULTS: [(&str, Fault); 3] = [
    ("zero", |bytes, range| bytes[range].fill(0)),
    ("shifted", |bytes, range| {
        let shifted = [&bytes[PAGE..], &bytes[..PAGE]].concat();
        bytes[range.clone()].copy_from_slice(&shifted[range]);
    }),
    ("from the other half", |bytes, range| {
        let swapped = [&bytes[bytes.len() / 2..], &bytes[..bytes.len() / 2]].concat();
        bytes[range.clone()].copy_from_slice(&swapped[range]);
    }),
];

/// Returns every range of pages in every segment.
fn ranges(image: &Image) -> Vec<(OsString, Range<usize>)> {
    let mut ranges = Vec::new();
    for (name, bytes) in segments(image) {
        for start in (0..bytes.len()).step_by(PAGE) {
            ranges.extend((start + PAGE..=bytes.len()).step_by(PAGE).map(|end| (name.clone(), start..end)));
        }
    }
    ranges
}

/// Returns whether a range spans both zones of a segment, and may therefore contain both copies of a record.
fn spans_zones(range: &Range<usize>) -> bool {
    range.start < PAGE && range.end > PAGE
}

fn try_open(image: &Image) -> Option<Server> {
    Server::try_open(options(&Observed::default()), image).ok()
}

/// Returns every state that a power failure can leave during the write from `before` to `after`.
fn torn(before: &Image, after: &Image) -> Vec<Image> {
    let (name, new) = segments(after).last().unwrap();
    let pages = (0..new.len()).step_by(PAGE).map(|start| start..start + PAGE);
    let changed: Vec<_> = pages.filter(|page| before.0[name][page.clone()] != new[page.clone()]).collect();
    let image = |arrived: u32| {
        let mut image = before.clone();
        for (_, page) in changed.iter().enumerate().filter(|(at, _)| arrived >> at & 1 == 1) {
            image.0.get_mut(name).unwrap()[page.clone()].copy_from_slice(&new[page.clone()]);
        }
        image
    };
    (0..1 << changed.len()).map(image).collect()
}

/// Returns a log's files after each write. Most writes hold one entry or one vote, and a few exceed a page.
fn history(options: DiskOptions, writes: u64) -> Vec<(Image, [u64; 2])> {
    let directory = tempfile::tempdir().unwrap();
    let log = DiskLog::open(directory.path(), options, logging::discard()).unwrap();
    let _other = log.group(OTHER, NodeId(1), members()).unwrap();
    let (mut storage, mut last) = (log.group(MAIN, NodeId(1), members()).unwrap(), 0);
    let mut write = |number: u64| {
        let count = if number % 100 == 9 { 40 } else { 1 };
        if number % 7 == 6 {
            let hard_state =
                Some(HardState { term: Term(number), vote: Some(NodeId(2)), ..HardState::default() });
            storage.write(&Ready { hard_state, must_sync: true, ..Ready::default() }).unwrap();
        } else {
            append(&mut storage, (last + 1..=last + count).map(|index| (index, number)), 0);
            last += count;
        }
        (Image::of(directory.path()), log.end().unwrap().1)
    };
    (1..=writes).map(&mut write).collect()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn lost_range_is_repaired_in_one_zone_and_detected_otherwise() {
    let image = Image::written(1, false, busy_log);
    let (intact, peer) = (Server::open(&image), Server::open(&Image::written(2, true, busy_log)));
    for ((name, range), (kind, fault)) in
        ranges(&image).iter().flat_map(|range| FAULTS.map(|fault| (range, fault)))
    {
        let (mut corrupt, place) = (image.clone(), format!("{range:?} of {name:?} is {kind}"));
        fault(corrupt.0.get_mut(name).unwrap(), range.clone());
        match try_open(&corrupt) {
            Some(own) => check_heals(own, &intact, &peer, &place),
            None => assert!(spans_zones(range), "{place}"),
        }
    }
}

#[test]
fn repaired_log_survives_loss_of_other_zone() {
    let image = Image::written(1, true, busy_log);
    let (intact, peer) = (Server::open(&image), Server::open(&Image::written(2, true, busy_log)));
    let lose = |mut image: Image, zone: Range<usize>| {
        let is_segment = |name: &OsString| name.to_string_lossy().starts_with("segment");
        image
            .0
            .iter_mut()
            .filter(|(name, _)| is_segment(name))
            .for_each(|(_, bytes)| bytes[zone.clone()].fill(0));
        Server::open(&image)
    };
    let (index, data) = (0..PAGE, PAGE..8 * PAGE);
    for (first, second) in [(index.clone(), data.clone()), (data, index)] {
        let mut own = lose(image.clone(), first);
        own.repairer.round(&own.log, &[MAIN, OTHER], &others([&peer]));
        check_heals(lose(own.image(), second.clone()), &intact, &peer, &format!("{second:?}"));
    }
}

#[test]
fn open_log_repairs_any_lost_range_and_reopens() {
    let image = Image::written(1, true, busy_log);
    let (intact, peer) = (Server::open(&image), Server::open(&Image::written(2, true, busy_log)));
    for (name, range) in ranges(&image) {
        let (mut own, place) = (Server::open(&image), format!("{range:?} of {name:?}"));
        let mut bytes = own.image().0[&name].clone();
        bytes[range].fill(0);
        fs::write(own.directory.path().join(name), bytes).unwrap();
        for reader in [MAIN, OTHER].map(|group| own.log.reader(group).unwrap().unwrap()) {
            let _corrupt = reader.entries(reader.first_index().unwrap(), LogIndex(u64::MAX), usize::MAX);
        }
        let groups = own.log.corrupt_groups().unwrap();
        own.repairer.round(&own.log, &groups, &others([&peer]));
        // Corruption in a range without entries goes undetected until the next startup.
        check_heals(if groups.is_empty() { Server::open(&own.image()) } else { own }, &intact, &peer, &place);
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn lost_range_with_torn_write_causes_no_silent_loss() {
    let history = history(options(&Observed::default()), 40);
    // The ninth write spans several pages, and the others end at different offsets within a page.
    for pair in history.windows(2).skip(7).step_by(8) {
        let [before, after] = [&pair[0].0, &pair[1].0];
        let allowed = [before, after].map(|image| structure(&Server::open(image)));
        for (number, image) in torn(before, after).iter().enumerate() {
            assert!(
                allowed.contains(&structure(&Server::open(image))),
                "a torn write alone is not corruption"
            );
            for ((name, range), (kind, fault)) in
                ranges(image).iter().flat_map(|range| FAULTS.map(|fault| (range, fault)))
            {
                let mut corrupt = image.clone();
                fault(corrupt.0.get_mut(name).unwrap(), range.clone());
                let found = try_open(&corrupt).map(|own| structure(&own));
                assert!(
                    found.is_none_or(|found| allowed.contains(&found)),
                    "{range:?} is {kind} in state {number}"
                );
            }
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn stale_range_is_detected_unless_crash_explains_it() {
    let images: Vec<_> =
        history(options(&Observed::default()), 60).into_iter().map(|(image, _)| image).collect();
    let (image, name) = (images.last().unwrap(), OsString::from("segment-0000000000000001"));
    let crashed: Vec<_> = images.windows(2).flat_map(|pair| torn(&pair[0], &pair[1])).collect();
    let intact = structure(&Server::open(image));
    for (old, (_, range)) in
        images.iter().flat_map(|old| ranges(image).into_iter().map(move |range| (old, range)))
    {
        let mut stale = image.clone();
        stale.0.get_mut(&name).unwrap()[range.clone()].copy_from_slice(&old.0[&name][range.clone()]);
        if try_open(&stale).is_some_and(|own| structure(&own) != intact) {
            assert!(crashed.iter().any(|crashed| crashed.0[&name] == stale.0[&name]), "{range:?}");
        }
    }
}

#[test]
fn stale_range_is_detected_before_torn_write_header() {
    let history = history(options(&Observed::default()), 40);
    let (old, name) = (&history[0].0, OsString::from("segment-0000000000000001"));
    let mut image = history[39].0.clone();
    let [start, end] = [38, 39].map(|write| usize::try_from(history[write].1[1]).unwrap());
    let (bytes, stale) = (image.0.get_mut(&name).unwrap(), ..start / PAGE * PAGE);
    bytes[stale].copy_from_slice(&old.0[&name][stale]);
    bytes[stale.end..start].fill(0);
    bytes[start + 16..end + 16].fill(0);
    assert!(try_open(&image).is_none());
}

/// The recent writes occupy two ranges, one in each zone.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn loss_of_all_recent_writes_is_detected() {
    let history = history(DiskOptions { segment_bytes: 128 << 10, ..options(&Observed::default()) }, 220);
    let (image, name) = (&history.last().unwrap().0, OsString::from("segment-0000000000000001"));
    let (intact, limits) = (structure(&Server::open(image)), [16 << 10, 128 << 10]);
    for (old, starts) in &history {
        let lose = |is_lost: &dyn Fn(usize, usize) -> bool| {
            let mut corrupt = image.clone();
            for (start, limit) in
                starts.iter().zip(limits).map(|(start, limit)| (usize::try_from(*start).unwrap(), limit))
            {
                let bytes = &mut corrupt.0.get_mut(&name).unwrap()[..limit];
                (start / PAGE * PAGE..limit.min(start + (64 << 10)))
                    .filter(|at| is_lost(*at, start))
                    .for_each(|at| bytes[at] = 0);
            }
            try_open(&corrupt).is_none_or(|own| structure(&own) == intact)
        };
        let (old, new) = (&old.0[&name], &image.0[&name]);
        assert!(lose(&|_, _| true), "the pages from {starts:?} on");
        assert!(lose(&|at, start| at >= start), "the bytes from {starts:?} on");
        assert!(lose(&|at, _| old[at] != new[at]), "the bytes that have changed since {starts:?}");
    }
}
