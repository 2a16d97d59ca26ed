//! Tests multiplexing several groups over the connection between two servers.

use super::*;

const ORDERS: GroupId = GroupId(7);
const USERS: GroupId = GroupId(8);

/// The node id of a replica that is not the first one of its group on this server.
fn later(server: u64) -> u64 {
    server | 5 << 32
}

#[test]
fn each_group_gets_its_own_messages() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        let senders = [one.replica(ORDERS, 1), one.replica(USERS, later(1))];
        let receivers = [two.replica(ORDERS, later(2)), two.replica(USERS, 2)];
        let orders: Vec<_> = (1..=50).map(|number| notice(1, later(2), number)).collect();
        let users: Vec<_> = (101..=150).map(|number| notice(later(1), 2, number)).collect();
        for (order, user) in orders.iter().zip(&users) {
            senders[0].send(order.clone());
            senders[1].send(user.clone());
        }
        assert_eq!(receivers.map(|receiver| receiver.receive(50)), [orders, users]);
        assert!(two.messages().is_empty(), "the main group has sent nothing");
        assert_eq!(one.peer(2).connections, 1);
    });
}

#[test]
fn message_for_a_missing_replica_reaches_no_other() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        let (sender, receiver) = (one.replica(ORDERS, 1), two.replica(ORDERS, later(2)));
        // The first is for the replica that was there before.
        sender.send_all(vec![notice(1, 2, 1), notice(1, later(2), 2)]);
        assert_eq!(receiver.receive(1), [notice(1, later(2), 2)]);
        two.transport.detach_group(ORDERS);
        sender.send(notice(1, later(2), 3));
        wait_until("it is counted", || two.statistics().unattached == 2);
        assert!(receiver.messages().is_empty());
    });
}

#[test]
fn message_with_forged_sender_is_rejected() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        let (sender, receiver) = (one.replica(ORDERS, 1), two.replica(ORDERS, 2));
        sender.send(notice(3, 2, 1));
        wait_until("the connection is closed", || two.statistics().malformed == 1);
        assert!(receiver.messages().is_empty());
    });
}

#[test]
fn only_the_group_whose_messages_are_lost_gets_a_report() {
    simulate(|| {
        let one = Endpoint::with_defaults(1);
        one.transport.set_peer(N2, NOWHERE);
        let (orders, users) = (one.replica(ORDERS, 1), one.replica(USERS, 1));
        orders.send(notice(1, later(2), 1));
        sleep(SECOND);
        assert_eq!(orders.record(|record| record.unreachable.clone()), [NodeId(later(2))]);
        assert!(users.record(|record| record.unreachable.is_empty()), "it has sent nothing");
    });
}

#[test]
fn snapshots_of_several_groups_and_servers_arrive_at_the_same_time() {
    simulate(|| {
        throttle(10_000_000);
        let ((one, two), three) = (apart(defaults(), defaults()), Endpoint::with_defaults(3));
        three.knows(2, &two);
        // Of the two snapshots from the same server, one waits for the other.
        let transfers =
            [(&one, 1, ORDERS), (&three, 3, USERS), (&one, 1, GroupId(9))].map(|(server, id, group)| {
                let (sender, receiver) = (server.replica(group, id), two.replica(group, 2));
                sender.send(snapshot(id, 2, 9, vec![7; 1 << 20]));
                (sender, receiver)
            });
        for (sender, receiver) in transfers {
            assert_eq!(receiver.receive(1).len(), 1);
            wait_until("the sender is told", || sender.record(|record| record.snapshots == [(N2, true)]));
        }
    });
}

#[test]
fn peer_is_reported_as_down_once_and_only_after_its_connection_ends() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        let replica = one.replica(ORDERS, 1);
        let down = || [&one, &replica].map(|endpoint| endpoint.record(|record| record.down.clone()));
        one.transport.set_peer(N2, NOWHERE);
        sleep(SECOND);
        assert!(one.peer(2).failed_attempts >= 2);
        assert!(down().iter().all(Vec::is_empty), "node 2 is still connected");
        two.transport.stop();
        sleep(MILLISECOND);
        assert_eq!(down(), [[N2]; 2]);
        sleep(5 * SECOND);
        assert_eq!(down(), [[N2]; 2], "further attempts have failed meanwhile");
    });
}

#[test]
fn replica_id_of_another_server_is_rejected() {
    simulate(|| {
        let one = Endpoint::new(1, defaults());
        for (group, replica) in [(ORDERS, 1 << 32 | 7), (ORDERS, 107), (GroupId::DEFAULT, later(1))] {
            let attached = one.transport.attach_group(group, NodeId(replica), Recorder::default());
            assert!(attached.unwrap_err().to_string().contains("low 32 bits"), "{replica}");
        }
    });
}
