//! The TCP transport on a slow link.

use std::time::Duration;

use quorate::{
    GroupId, NodeId,
    consensus::{
        self, Entries, Entry, EntryId, Envelope, LogIndex, Membership, Message, SnapshotStatus, Term,
    },
    internals::env::channel::{Sender, unbounded},
    log::{DiskLog, DiskOptions},
    logging,
    node::{Node, Options, typed::Typed},
    transport::{
        Inbox, Transport as _,
        tcp::{Identity, TcpOptions, TcpTransport},
    },
};
use quorate_simulator::os::{self, Config, Link, Os, Process, sleep};

use crate::{
    SECOND,
    cluster::{ADDRESSES, Sum},
    machine,
};

struct Arrivals(Sender<Envelope>);

impl Inbox for Arrivals {
    fn deliver(&self, envelope: Envelope) {
        self.0.send(envelope).unwrap();
    }

    fn report_unreachable(&self, _node: NodeId) {}

    fn report_snapshot(&self, _node: NodeId, _status: SnapshotStatus) {}
}

fn bind(node: u8, timeout: Duration) -> TcpTransport {
    let mut options = TcpOptions { insecure: true, timeout, ..TcpOptions::default() };
    options.overrides.incarnations_in_memory = true;
    let identity = Identity { cluster: 7, node: NodeId(node.into()), incarnation: 1 };
    TcpTransport::bind(ADDRESSES[usize::from(node) - 1], identity, options, logging::discard()).unwrap()
}

fn envelope(message: Message) -> Envelope {
    Envelope { from: NodeId(1), to: NodeId(2), term: Term(1), message }
}

#[test]
fn votes_and_heartbeats_do_not_wait_behind_the_entries_of_another_group() {
    let run = |os: Os| {
        os.set_default_link(Link { bytes_per_second: 100_000_000 / 8, ..Link::default() });
        let processes = [1, 2].map(|node| (node, machine(&os, node).start_process("transport")));
        let [one, two] = processes
            .clone()
            .map(|(node, it)| it.spawn("bind", move || bind(node, 3 * SECOND)).join().unwrap());
        let [(entries, appended), (others, arrived)] = [unbounded(), unbounded()];
        two.attach_group(GroupId(1), NodeId(2), Arrivals(entries));
        two.attach_group(GroupId(2), NodeId(2), Arrivals(others));

        let send = move || {
            one.set_peer(NodeId(2), ADDRESSES[1]);
            sleep(SECOND / 10);
            let entries =
                Entries::try_from(vec![Entry::command(EntryId::new(1, 1), vec![7; 1 << 20])]).unwrap();
            let append = Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex(0) };
            one.sender_of(GroupId(1)).send(&mut vec![envelope(append); 16]);
            let heartbeat = Message::Heartbeat { commit: LogIndex(0), echo: Vec::new().into() };
            let delays =
                [heartbeat, Message::PreVoteRequest { last: EntryId::ZERO, priority: 0, committed: None }]
                    .map(|message| {
                        sleep(SECOND / 50);
                        let sent = os.now();
                        one.sender_of(GroupId(2)).send(&mut vec![envelope(message)]);
                        arrived.recv().map(|_| os.now().saturating_sub(sent)).unwrap()
                    });
            assert_eq!(appended.iter().take(16).count(), 16);
            delays
        };
        let delays = processes[0].1.spawn("send", send).join().unwrap();
        processes.iter().for_each(|(_, process)| process.kill());
        delays
    };
    // One append needs 84 ms, and the buffer of the socket 21 ms.
    let delays = os::run(Config::new(1), run).result.unwrap();
    assert!(delays.iter().all(|delay| *delay < Duration::from_millis(110)), "{delays:?}");
}

#[test]
fn a_large_message_crosses_a_slow_link_to_a_node_with_a_longer_timeout() {
    let run = |os: Os| {
        os.set_default_link(Link { bytes_per_second: 200_000, buffer_bytes: 16 << 10, ..Link::default() });
        let [one, two] = [1, 2].map(|node| machine(&os, node).start_process("transport"));
        let (receiver, (arrivals, arrived)) =
            (two.spawn("bind", || bind(2, 10 * SECOND)).join().unwrap(), unbounded());
        receiver.attach(Arrivals(arrivals));
        let send = move || {
            let sender = bind(1, SECOND);
            sender.set_peer(NodeId(2), ADDRESSES[1]);
            sleep(SECOND / 10);
            let entries =
                Entries::try_from(vec![Entry::command(EntryId::new(1, 1), vec![7; 1 << 20])]).unwrap();
            let append = Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex(0) };
            sender.sender().send(&mut vec![envelope(append)]);
            arrived.recv_timeout(6 * SECOND).is_ok()
        };
        let has_arrived = one.spawn("send", send).join().unwrap();
        [one, two].iter().for_each(Process::kill);
        has_arrived
    };
    assert_eq!(os::run(Config::new(1), run).result, Ok(true));
}

/// Starts a node as the page `nodes` of the guide does, in a process of its own.
fn start_node(os: &Os, number: u8, members: Membership) -> (Process, Node<Typed<Sum>>, TcpTransport) {
    let (process, id) = (machine(os, number).start_process("node"), NodeId(number.into()));
    let start = move || {
        let options = DiskOptions { segment_bytes: 64 << 10, ..DiskOptions::default() };
        let log = DiskLog::open("/data", options, logging::discard()).unwrap();
        let (storage, transport) = (log.group(GroupId::DEFAULT, id, members).unwrap(), bind(number, SECOND));
        let (config, state) = (consensus::Config::with_random_seed(id), Typed::new(Sum::default()));
        let node =
            Node::start(config, Options::default(), state, storage, transport.sender(), logging::discard())
                .unwrap();
        transport.attach(node.handle());
        transport.set_peer(NodeId(3 - id.0), ADDRESSES[2 - usize::from(number)]);
        (node, transport)
    };
    let (node, transport) = process.spawn("start", start).join().unwrap();
    (process, node, transport)
}

#[test]
fn a_node_that_starts_without_members_can_be_added() {
    crate::check(|os| {
        let first = start_node(&os, 1, Membership::of_voters([NodeId(1)]));
        let second = start_node(&os, 2, Membership::default());
        sleep(2 * SECOND);
        let (handle, voters) = (first.1.handle(), [1, 2].map(NodeId));
        let outcome =
            first.0.spawn("add", move || handle.set_membership(&voters, &[], SECOND)).join().unwrap();
        assert_eq!(outcome.applied(), Some(Membership::of_voters(voters)));
        sleep(SECOND);
        assert_eq!(second.1.handle().status().core.membership, Membership::of_voters(voters));
        [first.0, second.0].iter().for_each(Process::kill);
    });
}
