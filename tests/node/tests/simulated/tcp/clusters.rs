//! Tests whole clusters under network faults.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use quorate_consensus::{MemStorage, Membership};
use quorate_log::{DiskLog, DiskOptions};
use quorate_node::Node;
use quorate_simulated_os::os::{self, net::TcpStream};
use quorate_tcp::Identity;

use super::*;

#[test]
fn three_nodes_elect_a_leader_and_replicate() {
    for tcp in [defaults(), secured()] {
        simulate(|| {
            let (nodes, leader) = over_tcp(&tcp, |_| {});
            let commands = [0, 1, 100, 10_000, 1_000_000].map(|size| "x".repeat(size));
            commands.iter().for_each(|command| _ = nodes.apply(leader, command));
            assert!(nodes.agree() == commands);
            let transport = &nodes.sites[&leader].transport;
            let has_sent =
                |peer: &NodeId| PeerStatistics::of(&transport.metrics(), *peer).unwrap().messages_sent > 0;
            assert_eq!(transport.connected_peers().into_iter().filter(has_sent).count(), 2);
        });
    }
}

#[test]
fn isolated_leader_is_replaced_and_follows_when_it_is_back() {
    simulate(|| {
        let (nodes, leader) = over_tcp(&defaults(), |_| {});
        set_cut_off(leader, true);
        nodes.apply(nodes.leader_without(leader), "without it");
        set_cut_off(leader, false);
        assert_eq!(nodes.agree(), ["without it"]);
        nodes.apply_everywhere("with it");
    });
}

#[test]
fn leader_with_silent_connections_is_replaced() {
    simulate(|| {
        let (nodes, leader) = over_tcp(&defaults(), |_| {});
        around(leader).for_each(|(from, to)| os().block(from, to));
        let is_connected = |site: &Site| site.transport.connected_peers().contains(&leader);
        // The last answer to a ping has come up to a third of the timeout before.
        becomes_true(2 * SECOND..3 * SECOND + TICK, "the others give up", || {
            !nodes.sites.values().any(is_connected)
        });
        nodes.leader_without(leader);
        os().unblock_all();
        nodes.apply_everywhere("moving again");
    });
}

#[test]
fn slow_link_is_not_blamed_on_the_message_limit() {
    simulate(|| {
        let (nodes, leader) = over_tcp(&defaults(), |_| {});
        throttle(250_000);
        drop(nodes.handle(leader).propose("x".repeat(2_200_000)));
        let mut has_warned = false;
        within(3 * TIMEOUT, "the command is applied", || {
            for condition in nodes.status(leader).conditions() {
                assert_contains(&condition, "check its status, disk and network");
                has_warned = true;
            }
            nodes.journal(leader).lines().pop()
        });
        assert!(has_warned);
    });
}

/// Cuts off node 3, commits a command, stops the others, and restarts node 2 with empty storage under its old
/// ID. Returns whether node 3, which lacks the command, then finds a leader.
fn wiped_node_elects_a_stale_one(mut nodes: Nodes) -> bool {
    set_cut_off(N3, true);
    nodes.apply(nodes.leader_without(N3), "acknowledged");
    for id in [N1, N2] {
        nodes.take(id).stop().unwrap();
        nodes.sites[&id].run(|site| site.transport.stop());
    }
    let wiped = nodes.sites[&N2].run(|site| {
        let identity = Identity { incarnation: 1, ..identity(2) };
        let options = TcpOptions { insecure: true, ..defaults() };
        let transport = bind(ON_MACHINES[1], identity, options, quiet_logger()).unwrap();
        transport.set_peer(N3, ON_MACHINES[2]);
        Site { transport, ..site }
    });
    nodes.sites.insert(N2, wiped);
    nodes.add_storage(N2, MemStorage::with_voters([N1, N2, N3]));
    nodes.start_node(N2);
    set_cut_off(N3, false);
    sleep(TIMEOUT);
    nodes.status(N3).core.leader.is_some()
}

#[test]
fn wiped_node_is_refused_by_a_follower_that_it_was_connected_to() {
    simulate(|| {
        let (nodes, _) = over_tcp(&defaults(), |_| {});
        assert!(!wiped_node_elects_a_stale_one(nodes));
    });
}

/// No command is acknowledged until all voters have met, so none can be lost.
#[test]
fn wiped_node_is_refused_by_a_follower_that_was_cut_off_at_first() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        let machines = [1, 2, 3].map(machine);
        set_cut_off(N3, true);
        for (id, machine) in (1..).zip(&machines) {
            nodes.sites.insert(NodeId(id), Site::start(machine, id, &defaults(), None));
        }
        nodes.start_all();
        sleep(TIMEOUT);
        assert!(nodes.ids().all(|id| nodes.status(id).core.leader.is_none()));
        set_cut_off(N3, false);
        nodes.leader();
        assert!(!wiped_node_elects_a_stale_one(nodes));
    });
}

/// Starts a proxy to `target` and returns its address. `corruption` is the number of chunks after the hello
/// in which the proxy flips a bit.
fn relay(target: SocketAddr, corruption: Arc<AtomicU32>) -> String {
    let pump = |mut from: &TcpStream, mut to: &TcpStream, corruption: &AtomicU32| {
        let (mut piece, mut passed) = (vec![0; 32 << 10], 0);
        while let Ok(count @ 1..) = from.read(&mut piece) {
            // A longer length in the header of a frame would be noticed only when that many bytes have come.
            let take = |left: u32| left.checked_sub(1).filter(|_| passed >= 64 && count > 9);
            if corruption.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
                piece[count - 1] ^= 0x10;
            }
            passed += count;
            let _sent = to.write_all(&piece[..count]);
        }
        let _closed = to.shutdown(Shutdown::Both);
    };
    let [address] = addresses();
    let listener = TcpListener::bind(&address).unwrap();
    os::spawn("relay", move || {
        while let Ok((caller, _)) = listener.accept() {
            let Ok(called) = TcpStream::connect_timeout(&target, SECOND) else { continue };
            let (there, corruption) = (Arc::new((caller, called)), Arc::clone(&corruption));
            let back = Arc::clone(&there);
            os::spawn("there", move || pump(&there.0, &there.1, &corruption));
            os::spawn("back", move || pump(&back.1, &back.0, &AtomicU32::new(0)));
        }
    });
    address
}

#[test]
fn corrupt_frames_are_never_delivered() {
    for tcp in [defaults(), secured()] {
        simulate(|| {
            let (nodes, _) = over_tcp(&tcp, |_| {});
            let corruption = [(); 3].map(|()| Arc::new(AtomicU32::new(0)));
            for ((id, target), corruption) in nodes.sites.iter().zip(&corruption) {
                let (id, relay) = (*id, relay(target.transport.local_address(), Arc::clone(corruption)));
                for (site, relay) in nodes.sites.values().zip(std::iter::repeat(relay)) {
                    site.run(move |site| site.transport.set_peer(id, relay));
                }
            }
            nodes.apply_everywhere("undamaged");
            corruption.iter().for_each(|left| left.store(6, Ordering::Relaxed));
            let command = "x".repeat(1000);
            (0..20).for_each(|_| nodes.apply_everywhere(&command));
            wait_until("the damage is done", || {
                corruption.iter().all(|left| left.load(Ordering::Relaxed) == 0)
            });
            nodes.apply_everywhere("undamaged");
            assert!(nodes.agree().iter().all(|line| *line == command || line == "undamaged"));
            assert!(
                nodes
                    .sites
                    .values()
                    .all(|site| TransportStatistics::of(&site.transport.metrics()).malformed > 0)
            );
        });
    }
}

#[test]
fn replication_survives_slow_and_reset_connections() {
    simulate(|| {
        let (nodes, _) = over_tcp(&defaults(), |_| {});
        os().set_default_link(Link {
            min_latency: 3 * MILLISECOND,
            max_latency: 6 * MILLISECOND,
            ..Link::default()
        });
        for (one, other) in [(N1, N2), (N1, N3), (N2, N3)].repeat(2) {
            os().reset_connections(host(one), host(other));
            nodes.apply_everywhere("slowly");
        }
    });
}

/// The nodes are started as in the page `nodes` of the guide.
#[test]
fn node_that_starts_without_members_can_be_added() {
    simulate(|| {
        let start = |number: u8, members: Membership| {
            Site::start(&machine(number), number.into(), &defaults(), None).run(move |site| {
                let (id, small) = (
                    NodeId(number.into()),
                    DiskOptions { segment_bytes: 64 << 10, ..DiskOptions::default() },
                );
                let log = DiskLog::open("/data", small, log::to_trace()).unwrap();
                let (storage, sender) =
                    (log.group(GroupId::DEFAULT, id, members).unwrap(), site.transport.sender());
                let builder = Node::builder(id).host(&site.host).logger(log::to_trace());
                let node = builder.start(Journal::default(), storage, sender).unwrap();
                site.transport.attach(node.handle());
                (node, site)
            })
        };
        let (first, second) = (start(1, Membership::of_voters([N1])), start(2, Membership::default()));
        sleep(2 * SECOND);
        let both = Membership::of_voters([N1, N2]);
        assert_eq!(first.0.handle().set_membership(&[N1, N2], &[], SECOND).applied().unwrap(), both);
        within(SECOND, "the new node knows", || {
            (second.0.handle().status().core.membership == both).then_some(())
        });
    });
}
