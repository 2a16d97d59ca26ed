//! Tests that initial voters with fixed IDs cannot take part again after they have lost their disks.

use quorate_consensus::{MemStorage, Membership, Storage as _, StorageWriter as _, Term};
use quorate_node::{Consistency, Options};
use quorate_tcp::Identity;

use super::*;

const VOTERS: [NodeId; 3] = [N1, N2, N3];

/// Stops a node and its transport.
fn kill(nodes: &mut Nodes, id: NodeId) {
    drop(nodes.take(id));
    nodes.sites[&id].run(|site| site.transport.stop());
}

/// Starts node `id` with a new transport at the address of node `place`, which must have been killed.
fn start_at(nodes: &mut Nodes, place: NodeId, id: NodeId, incarnation: u64) {
    let site = nodes.sites[&place].run(move |site| {
        let identity = Identity { cluster: CLUSTER, node: id, incarnation };
        let options = TcpOptions { insecure: true, ..defaults() };
        let transport = bind(&format!("{}:7000", host(place)), identity, options, quiet_logger()).unwrap();
        for (peer, address) in VOTERS.into_iter().zip(ON_MACHINES).filter(|(peer, _)| *peer != place) {
            transport.set_peer(peer, address);
        }
        Site { transport, ..site }
    });
    nodes.sites.insert(id, site);
    nodes.start_node(id);
}

fn restart_wiped(nodes: &mut Nodes, id: NodeId) {
    nodes.add_storage(id, MemStorage::with_voters(VOTERS));
    start_at(nodes, id, id, 1);
}

fn conditions(nodes: &Nodes, id: NodeId) -> String {
    nodes.status(id).conditions().iter().map(ToString::to_string).collect()
}

#[test]
fn wiped_majority_takes_no_part_and_says_why() {
    for pre_vote in [true, false] {
        simulate(|| {
            let (mut nodes, _) = over_tcp(&defaults(), |nodes| nodes.config.pre_vote = pre_vote);
            nodes.apply_everywhere("acknowledged");
            kill(&mut nodes, N2);
            kill(&mut nodes, N3);
            restart_wiped(&mut nodes, N2);
            restart_wiped(&mut nodes, N3);
            nodes.handle(N2).campaign();
            sleep(TIMEOUT);
            for id in [N2, N3] {
                assert_eq!(outcome(nodes.handle(id).query(())).applied(), None);
                assert_contains(&conditions(&nodes, id), "waiting for n1 to connect");
                // A stored term would end the wait at the next restart.
                assert_eq!(nodes.disk(id).reader().initial_state().unwrap().hard_state.term, Term::ZERO);
            }
        });
    }
}

/// Follows the advice of the condition.
#[test]
fn cluster_with_a_wiped_majority_is_recovered_from_its_survivor() {
    simulate(|| {
        let (mut nodes, _) = over_tcp(&defaults(), |_| {});
        nodes.apply_everywhere("acknowledged");
        for id in [N2, N3] {
            kill(&mut nodes, id);
            restart_wiped(&mut nodes, id);
        }
        sleep(SECOND);
        assert_contains(&conditions(&nodes, N2), "`Export::recover`");
        let commit = nodes.status(N1).core.hard_state.commit;
        let export = outcome(nodes.handle(N1).export(Consistency::AtLeast(commit))).into_result().unwrap();
        for id in VOTERS {
            kill(&mut nodes, id);
        }

        let new = NodeId(4);
        let mut storage = MemStorage::new();
        let options = Options { epoch: 1, ..Options::default() };
        export.recover(&nodes.disk(N1).reader(), &mut storage, &[new], &options).unwrap();
        nodes.add_storage(new, storage);
        start_at(&mut nodes, N1, new, 1);
        assert_eq!(outcome(nodes.handle(new).query(())).applied().unwrap(), ["acknowledged"]);
    });
}

/// An initial voter that has not met another one could not reject it after it has lost its disk.
#[test]
fn new_cluster_waits_until_its_last_voter_has_connected() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        for number in [1, 2] {
            let id = NodeId(number.into());
            nodes.sites.insert(id, Site::start(&machine(number), id.0, &defaults(), None));
            // The membership decides whom a node waits for, and not its transport's peers.
            nodes.sites[&id].run(|site| site.transport.remove_peer(N3));
            nodes.start_node(id);
        }
        sleep(TIMEOUT);
        assert_eq!(nodes.status(N1).core.leader, None);
        assert_contains(&conditions(&nodes, N1), "waiting for n3 to connect");

        nodes.sites.insert(N3, Site::start(&machine(3), 3, &defaults(), None));
        nodes.start_node(N3);
        for id in [N1, N2] {
            nodes.sites[&id].run(|site| site.transport.set_peer(N3, ON_MACHINES[2]));
        }
        takes(Duration::ZERO..3 * SECOND, || nodes.apply_everywhere("first"));
        assert_eq!(conditions(&nodes, N1), "");
    });
}

#[test]
fn campaign_of_a_new_voter_starts_when_the_others_have_connected() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        for number in 1..=3 {
            let id = NodeId(number.into());
            nodes.sites.insert(id, Site::start(&machine(number), id.0, &defaults(), None));
        }
        nodes.start_all();
        nodes.handle(N2).campaign();
        assert_eq!(takes(Duration::ZERO..ELECTION_TIMEOUT, || nodes.leader()), N2);
    });
}

#[test]
fn voter_restarts_while_another_is_dead() {
    simulate(|| {
        let (mut nodes, _) = over_tcp(&defaults(), |_| {});
        nodes.apply_everywhere("before");
        kill(&mut nodes, N3);
        for id in [N1, N2, N2] {
            kill(&mut nodes, id);
            start_at(&mut nodes, id, id, identity(id.0).incarnation);
        }
        nodes.apply_everywhere("after");
        assert_eq!(nodes.agree(), ["before", "after"]);
    });
}

/// Follows the advice of the condition. The new node may start without members, or with the initial ones.
#[test]
fn wiped_voter_is_replaced_under_a_new_id() {
    for initial in [Membership::default(), Membership::of_voters(VOTERS)] {
        simulate(|| {
            let (mut nodes, _) = over_tcp(&defaults(), |_| {});
            nodes.apply_everywhere("before");
            kill(&mut nodes, N3);
            restart_wiped(&mut nodes, N3);
            sleep(SECOND);
            assert_contains(&conditions(&nodes, N3), "add it under a new ID");
            kill(&mut nodes, N3);

            let new = NodeId(4);
            let leader = nodes.handle(nodes.leader());
            nodes.add_storage(new, MemStorage::with_voters(initial.members()));
            start_at(&mut nodes, N3, new, 1);
            leader.remove(N3, TIMEOUT).into_result().unwrap();
            leader.add_voter(new, TIMEOUT).into_result().unwrap();
            nodes.apply_everywhere("after");
            assert_eq!(nodes.agree(), ["before", "after"]);
        });
    }
}
