//! Tests for when a repair fetches, discards or waits.

use super::*;
use crate::consensus::Term;

/// Corrupts four committed entries on three servers, trying every `step`th of the 4,096 combinations. Returns
/// how many were fully repaired.
fn try_combinations(step: usize) -> usize {
    let images = [1, 2, 3].map(|node| {
        // The first server knows of all commits. The last one was killed, so its last write is unconfirmed.
        let intact = Image::with_terms(node, node < 3, &[1, 1, 2, 2], 5 - node);
        let corruption = |image: Image, index: u64| image.corrupt(&format!("{index}@{}", index.div_ceil(2)));
        let with = |bits: usize| {
            (1..=4).filter(|index| bits >> (index - 1) & 1 == 1).fold(intact.clone(), corruption)
        };
        (0..16).map(with).collect::<Vec<_>>()
    });
    let heals = |combination: &usize| {
        let bits = [0, 4, 8].map(|shift| combination >> shift & 15);
        let mut servers = [0, 1, 2].map(|at| Server::open(&images[at][bits[at]]));
        for _ in 0..3 {
            let [own, second, third] = &mut servers;
            own.repair(&others([&*second, &*third]));
            servers.rotate_left(1);
        }
        let lost = bits[0] & bits[1] & bits[2];
        let describe =
            |index: usize| format!("{}{index}@{}", ["", "!"][lost >> (index - 1) & 1], index.div_ceil(2));
        for (node, server) in (1..).zip(&servers) {
            assert_eq!(
                server.held(),
                [1, 2, 3, 4].map(describe).join(" "),
                "n{node} in combination {combination:#05x}"
            );
            assert_eq!(server.log.group(MAIN, NodeId(node), members()).is_ok(), lost == 0);
        }
        lost == 0
    };
    (0..4096).step_by(step).filter(heals).count()
}

#[test]
fn only_entries_with_intact_copy_are_repaired() {
    assert!((100..170).contains(&try_combinations(19)));
}

#[test]
#[ignore = "takes twenty times as long as the sample above"]
fn all_4096_combinations_of_corruption_to_four_entries_on_three_servers() {
    assert_eq!(try_combinations(1), 2401);
}

#[test]
fn repair_fetches_only_corrupt_entries_and_is_durable() {
    let image = |node| {
        Image::written(node, true, |_, storage| append(storage, (1..=100).map(|index| (index, 1)), 100))
    };
    let (mut own, other) = (Server::open(&image(1).corrupt("30@1").corrupt("60@1")), Server::open(&image(2)));
    let peers = others([&other]);
    assert_eq!((own.repair(&peers), peers.1.get()), (None, 2));
    assert_eq!(Server::open(&own.image()).held(), other.held());
}

#[test]
fn repair_rejects_entry_with_different_term() {
    let mut own = Server::open(&Image::with_terms(1, true, &[1, 3], 1).corrupt("2@3"));
    let other = Server::open(&Image::with_terms(2, true, &[1, 2], 1));
    assert!(own.repair(&others([&other])).unwrap().contains("start n3"));
    assert_eq!(own.held(), "1@1 !2@3");
    let wrong = own.repairer.store_entries(&own.log, &own.reader(), &own.summary(), 2, vec![entry(2, 2)]);
    assert_eq!(wrong.unwrap_err().to_string(), "the peer now has a different entry");
}

/// n1 and n2 may have acknowledged entry 2.
#[test]
fn unconfirmed_write_waits_for_absent_voter() {
    let mut own = Server::open(&Image::with_terms(2, false, &[1, 1], 1).corrupt("2@1"));
    let third = Server::open(&Image::with_terms(3, true, &[1], 1));
    assert!(own.repair(&others([&third])).unwrap().contains("start n1, which may have it"));
    let first = Server::open(&Image::with_terms(1, false, &[1, 1], 1));
    assert_eq!(own.repair(&others([&first, &third])), None);
    assert_eq!(own.held(), "1@1 2@1");
}

#[test]
fn torn_write_does_not_wait_for_lost_voter() {
    let third = Server::open(&Image::with_terms(3, true, &[1], 1));
    let peers = Others(vec![&third], Cell::new(0), Some(NodeId(1)));
    let corrupt = |is_closed| Server::open(&Image::with_terms(2, is_closed, &[1, 1], 1).corrupt("2@1"));
    assert!(corrupt(true).repair(&peers).unwrap().contains("it may be committed"));
    let mut torn = corrupt(false);
    assert_eq!((torn.repair(&peers), torn.held()), (None, "1@1".to_owned()));
}

#[test]
fn repeated_cluster_wide_power_failure_needs_no_operator() {
    let torn = |node| {
        let server = Server::open(&Image::with_terms(node, false, &[1, 1], 1).corrupt("2@1"));
        // This write confirms everything before it.
        append(&mut server.log.group(GroupId(1), NodeId(node), members()).unwrap(), [(1, 7)], 0);
        Server::open(&server.image())
    };
    let mut servers = [1, 2, 3].map(torn);
    for _ in 0..3 {
        let [own, second, third] = &mut servers;
        assert_eq!(own.repair(&others([&*second, &*third])), None);
        assert_eq!(
            (Server::open(&own.image()).held(), own.repairer.metrics.entries_discarded.get()),
            ("1@1".to_owned(), 1)
        );
        servers.rotate_left(1);
    }
}

#[test]
fn confirmed_entry_is_discarded_only_if_majority_lacks_it() {
    let corrupt = |node| Server::open(&Image::with_terms(node, true, &[1, 1, 1], 1).corrupt("2@1"));
    let short = |node| Server::open(&Image::with_terms(node, true, &[1], 1));
    let mut own = corrupt(1);
    assert!(own.repair(&others([&corrupt(2), &short(3)])).unwrap().contains("it may be committed"));
    let restored = Server::open(&Image::written(2, true, |_, storage| {
        append(storage, [(1, 1)], 1);
        let hard_state = Some(HardState { has_lost_entries: true, ..storage.reader().hard_state() });
        storage.write(&Ready { hard_state, must_sync: true, ..Ready::default() }).unwrap();
    }));
    assert!(own.repair(&others([&restored, &short(3)])).is_some(), "n2 may have had it");
    let leader = Server { leads_in: Some(1), ..short(2) };
    assert!(own.repair(&others([&leader, &short(3)])).is_some(), "n2 may have it in its memory");
    assert_eq!(
        own.repairer.round(&own.log, &[MAIN], &others([&short(2), &short(3)])),
        [(MAIN, RepairState::InProgress)]
    );
    assert_eq!(own.held(), "1@1 !2@1 3@1", "one round is not proof");
    assert_eq!(own.repair(&others([&short(2), &short(3)])), None);
    assert_eq!(Server::open(&own.image()).held(), "1@1");
}

#[test]
fn unconfirmed_entry_is_kept_if_known_committed() {
    let mut own = Server::open(&Image::with_terms(1, false, &[1, 1], 1).corrupt("2@1"));
    let knows = Server::open(&Image::with_terms(2, true, &[1, 1], 2).corrupt("2@1"));
    let short = Server::open(&Image::with_terms(3, true, &[1], 1));
    assert!(own.repair(&others([&knows, &short])).unwrap().contains("it is committed"));
}

/// n1 and n2 both wrote entry 2, so it may be committed. Only n2 cannot tell that its write completed.
#[test]
fn unconfirmed_entry_is_kept_if_confirmed_by_peer() {
    let corrupt =
        |node, is_closed| Server::open(&Image::with_terms(node, is_closed, &[1, 1], 1).corrupt("2@1"));
    for third in [Server::open(&Image::with_terms(3, true, &[1], 1)), corrupt(3, false)] {
        let (mut first, mut second) = (corrupt(1, true), corrupt(2, false));
        assert!(second.repair(&others([&first, &third])).unwrap().contains("it may be committed"));
        assert!(first.repair(&others([&second, &third])).unwrap().contains("it may be committed"));
        assert_eq!([first.held(), second.held()], ["1@1 !2@1"; 2]);
    }
}

#[test]
fn unconfirmed_entry_is_discarded_if_peers_confirm_other_entries() {
    let torn = |node| Image::with_terms(node, false, &[1, 1, 2], 1).corrupt("3@2");
    let earlier_entry = Server::open(&torn(2).corrupt("2@1"));
    let other_term = Server::open(&Image::with_terms(3, true, &[1, 1, 1], 1).corrupt("3@1"));
    let mut own = Server::open(&torn(1));
    assert_eq!((own.repair(&others([&earlier_entry, &other_term])), &*own.held()), (None, "1@1 2@1"));
}

#[test]
fn later_leader_log_proves_entry_uncommitted() {
    let mut own = Server::open(&Image::with_terms(1, true, &[1, 1, 3], 1).corrupt("2@1"));
    // The leader of term 3 may have committed entry 2 after all, as in figure 8.
    let earlier = Server::open(&Image::with_terms(2, true, &[1, 2], 1));
    assert!(own.repair(&others([&earlier])).is_some());
    let later = Server::open(&Image::with_terms(2, true, &[1, 4], 1));
    assert_eq!(own.repair(&others([&later])), None);
    assert_eq!((own.held(), own.reader().hard_state().term), ("1@1".to_owned(), Term(3)));
}

fn compacted(node: u64, last: u64, snapshot: u64, keep: u64) -> Image {
    Image::written(node, true, |_, storage| {
        append(storage, (1..=last).map(|index| (index, 1)), snapshot);
        compact(storage, snapshot, keep);
    })
}

fn state(server: &Server) -> String {
    String::from_utf8(server.reader().snapshot().unwrap().unwrap().data.to_bytes().unwrap().to_vec()).unwrap()
}

#[test]
fn snapshot_replaces_entries_compacted_by_peers() {
    for (last, held) in [(5, "5@1"), (3, "")] {
        let mut own = Server::open(&Image::with_terms(1, true, &vec![1; last], 1).corrupt("2@1"));
        assert_eq!(own.repair(&others([&Server::open(&compacted(2, 6, 4, 0))])), None);
        let again = Server::open(&own.image());
        assert_eq!((&*again.held(), &*state(&again), again.summary().commit), (held, "<state 4>", 4));
    }
}

#[test]
fn corrupt_snapshot_is_replaced_if_copy_reaches_log() {
    let mut own = Server::open(&compacted(1, 6, 5, 2).corrupt("state 5").corrupt("3@1"));
    assert!(
        own.repair(&others([&Server::open(&compacted(2, 2, 2, 0))]))
            .unwrap()
            .contains("its snapshot is corrupt")
    );
    assert_eq!(own.repair(&others([&Server::open(&compacted(2, 6, 4, 0))])), None);
    let mut storage = own.log.group(MAIN, NodeId(1), members()).unwrap();
    assert_eq!((&*own.held(), &*state(&own)), ("5@1 6@1", "<state 4>"));
    compact(&mut storage, 5, 0);
    assert_eq!(state(&Server::open(&own.image())), "<state 5>");
}

/// The other server does not know that the entries after its snapshot are committed.
#[test]
fn older_snapshot_is_fetched_with_missing_entries() {
    let mut own = Server::open(&compacted(1, 6, 5, 0).corrupt("state 5"));
    assert_eq!(own.repair(&others([&Server::open(&compacted(2, 5, 2, 0))])), None);
    let again = Server::open(&own.image());
    assert_eq!(
        (&*again.held(), &*state(&again), again.summary().commit),
        ("3@1 4@1 5@1 6@1", "<state 2>", 5)
    );
}

/// Returns a log with six entries and snapshots at indexes 2 and 5. The second snapshot is corrupt.
fn with_two_snapshots(node: u64, keep: u64) -> Image {
    let image = Image::written(node, true, |_, storage| {
        append(storage, (1..=6).map(|index| (index, 1)), 5);
        compact(storage, 2, 0);
        compact(storage, 5, keep);
    });
    image.corrupt("state 5")
}

#[test]
fn corrupt_snapshot_reverts_to_intact_previous_one() {
    // The entries are still in their segment, even if they were compacted.
    for keep in [3, 0] {
        let mut own = Server::open(&with_two_snapshots(1, keep));
        assert_eq!(own.repair(&others([])), None);
        let again = Server::open(&own.image());
        assert_eq!(
            (&*again.held(), &*state(&again), again.summary().commit),
            ("3@1 4@1 5@1 6@1", "<state 2>", 5)
        );
    }
    let mut both = Server::open(&with_two_snapshots(1, 3).corrupt("state 2").corrupt("1@1"));
    assert!(both.repair(&others([])).unwrap().contains("its snapshot is corrupt"));
}

#[test]
fn snapshot_revert_survives_power_failure() {
    let files = Observed::default();
    let mut own = Server::open_in(&files, &with_two_snapshots(1, 0));
    files.fail_once("sync segment", io::ErrorKind::Other);
    own.repairer.round(&own.log, &[MAIN], &others([]));
    let mut again = Server::open(&own.image().corrupt("4@1"));
    assert_eq!((again.repair(&others([])), &*again.held()), (None, "3@1 4@1 5@1 6@1"));
}

#[test]
fn snapshot_revert_fetches_entries_from_peer() {
    let mut own = Server::open(&with_two_snapshots(1, 0).corrupt("4@1"));
    assert!(own.repair(&others([])).unwrap().contains("its snapshot is corrupt"));
    let other = Server::open(&with_two_snapshots(2, 3).corrupt("state 2"));
    assert_eq!(own.repair(&others([&other])), None);
    let again = Server::open(&own.image());
    assert_eq!((&*again.held(), &*state(&again)), ("3@1 4@1 5@1 6@1", "<state 2>"));
}

#[test]
fn entries_covered_by_local_snapshot_need_no_peer() {
    let mut own = Server::open(&compacted(1, 6, 5, 4).corrupt("3@1"));
    assert_eq!(own.repair(&others([])), None);
    assert_eq!(Server::open(&own.image()).held(), "4@1 5@1 6@1");
}

/// The other server has no snapshot, and cannot take one if its state machine has failed.
#[test]
fn compacted_log_is_replayed_without_intact_snapshot() {
    let image = || compacted(1, 4, 3, 0).corrupt("state 3");
    let other = Server::open(&Image::with_terms(2, true, &[1; 3], 1));
    for (image, others) in [(image(), others([])), (image().corrupt("2@1"), others([&other]))] {
        let mut own = Server::open(&image);
        assert_eq!(own.repair(&others), None);
        let again = Server::open(&own.image());
        assert_eq!(
            (&*again.held(), again.summary().snapshot, again.summary().commit),
            ("1@1 2@1 3@1 4@1", 0, 3)
        );
    }
}

#[test]
fn complete_log_needs_no_snapshot_copy() {
    let mut own = Server::open(&compacted(1, 3, 2, 2).corrupt("state 2"));
    assert_eq!(own.repair(&others([])), None);
    let again = Server::open(&own.image());
    assert_eq!((&*again.held(), again.summary().snapshot), ("1@1 2@1 3@1", 0));
    compact(&mut own.log.group(MAIN, NodeId(1), members()).unwrap(), 2, 0);
    assert_eq!(state(&Server::open(&own.image())), "<state 2>");
}
