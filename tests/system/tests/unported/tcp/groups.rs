//! Several groups that share the connection between two servers.

use quorate::{GroupId, NodeId, transport::tcp::TcpOptions};

use crate::tcp::{
    snapshots::snapshot,
    support::recorder::{Endpoint, Record, notice, numbers},
    wait::eventually,
};

const ORDERS: GroupId = GroupId(7);
const USERS: GroupId = GroupId(8);

/// The node id of a replica that is not the first one of its group on this server.
fn later(server: u64) -> u64 {
    server | 5 << 32
}

#[test]
fn each_group_gets_its_own_messages() {
    let (one, two) = Endpoint::pair(&TcpOptions::default());
    let mut senders = [one.replica(ORDERS, NodeId(1)), one.replica(USERS, NodeId(later(1)))];
    let receivers = [two.replica(ORDERS, NodeId(later(2))), two.replica(USERS, NodeId(2))];
    one.wait_until_connected(2);
    for number in 1..=50 {
        senders[0].send(notice(1, later(2), number));
        senders[1].send(notice(later(1), 2, 100 + number));
    }
    let came = |receiver: &Endpoint| {
        receiver.until("all come", |record| (record.messages.len() == 50).then(|| numbers(&record.messages)))
    };
    assert!(came(&receivers[0]).into_iter().eq(1..=50));
    assert!(came(&receivers[1]).into_iter().eq(101..=150));
    assert!(two.record(|record| record.messages.is_empty()), "the main group has sent nothing");
    assert_eq!(one.peer(2).connections, 1);
}

#[test]
fn a_message_for_a_replica_that_is_not_there_reaches_no_other() {
    let (one, two) = Endpoint::pair(&TcpOptions::default());
    let mut sender = one.replica(ORDERS, NodeId(1));
    let receiver = two.replica(ORDERS, NodeId(later(2)));
    one.wait_until_connected(2);
    sender.send(notice(1, 2, 1)); // the replica that was there before
    sender.send(notice(1, later(2), 2));
    receiver.until("the second comes", |record| (numbers(&record.messages) == [2]).then_some(()));
    two.transport.detach_group(ORDERS);
    sender.send(notice(1, later(2), 3));
    eventually("it is counted", || (two.statistics().unattached == 2).then_some(()));
    assert!(receiver.record(|record| numbers(&record.messages) == [2]));
}

#[test]
fn a_message_in_the_name_of_another_server_is_refused() {
    let (one, two) = Endpoint::pair(&TcpOptions::default());
    let mut sender = one.replica(ORDERS, NodeId(1));
    let receiver = two.replica(ORDERS, NodeId(2));
    one.wait_until_connected(2);
    sender.send(notice(3, 2, 1));
    eventually("the connection is closed", || (two.statistics().malformed == 1).then_some(()));
    assert!(receiver.record(|record| record.messages.is_empty()));
}

#[test]
fn a_sender_is_told_when_its_own_messages_are_lost() {
    let one = Endpoint::new(1, TcpOptions::default());
    one.transport.set_peer(NodeId(2), "127.0.0.1:1");
    let (mut orders, users) = (one.replica(ORDERS, NodeId(1)), one.replica(USERS, NodeId(1)));
    eventually("the sender is told", || {
        orders.send(notice(1, later(2), 1));
        orders.record(|record| record.unreachable.contains(&NodeId(later(2)))).then_some(())
    });
    assert!(users.record(|record| record.unreachable.is_empty()), "it has sent nothing");
}

fn has_come(record: &Record) -> Option<()> {
    (record.messages.len() == 1).then_some(())
}

#[test]
fn snapshots_of_several_groups_arrive_from_several_servers_at_the_same_time() {
    let two = Endpoint::new(2, TcpOptions::default());
    let receivers = [ORDERS, USERS].map(|group| two.replica(group, NodeId(2)));
    let servers = [1, 3].map(|server| Endpoint::new(server, TcpOptions::default()));
    let mut senders = Vec::new();
    for (server, id) in servers.iter().zip([1, 3]) {
        server.knows(2, &two);
        let own_group = if id == 1 { ORDERS } else { USERS };
        let mut sender = server.replica(own_group, NodeId(id));
        sender.send(snapshot(id, 2, 9, vec![7; 4 << 20]));
        senders.push(sender);
    }
    // Two for the same server: one waits for the other.
    let mut accounts = servers[0].replica(GroupId(9), NodeId(1));
    let account_receiver = two.replica(GroupId(9), NodeId(2));
    accounts.send(snapshot(1, 2, 9, vec![7; 1 << 20]));
    senders.push(accounts);
    receivers.iter().chain([&account_receiver]).for_each(|receiver| receiver.until("it comes", has_come));
    for sender in senders {
        sender.until("the sender is told", |record| (record.snapshots == [(NodeId(2), true)]).then_some(()));
    }
}

#[test]
fn a_peer_is_reported_as_down_once_to_every_group_and_only_when_its_own_connection_has_ended() {
    let (one, mut two) = Endpoint::pair(&TcpOptions::default());
    let replica = one.replica(GroupId(7), NodeId(1));
    two.send_until_heard(2, 1, &one);
    let await_failed_attempts = || {
        let before = one.peer(2).failed_attempts;
        eventually("attempts fail", || (one.peer(2).failed_attempts >= before + 2).then_some(()));
    };
    one.transport.set_peer(NodeId(2), "127.0.0.1:1");
    await_failed_attempts();
    assert!(one.record(|record| record.down.is_empty()), "node 2 is still connected");
    two.transport.stop();
    replica.until("it is reported", |record| record.down.first().copied());
    await_failed_attempts();
    for endpoint in [&one, &replica] {
        assert_eq!(endpoint.record(|record| record.down.clone()), [NodeId(2)]);
    }
}
