//! Tests recovery from torn writes, and the replies that clients get after a leader change.

use std::{cell::RefCell, collections::VecDeque, fs, path::Path, rc::Rc};

use crossbeam_channel::{Receiver, bounded};
use quorate_consensus::conformance;
use quorate_consensus::{
    ChangeStep, Entry, EntryId, Envelope, HardState, LogIndex, MemStorage, Membership, NodeId, Ready,
    StateRole, Storage as _, StorageWriter as _, Term,
};

use crate::{
    node::{COMPACT_AFTER_ENTRIES, Node, Reply, Request},
    storage::FileStorage,
};

#[test]
fn scenario_with_disk_storage_and_channels() {
    super::main().unwrap();
}

#[test]
fn scenario_with_custom_storage() {
    let data = tempfile::tempdir().unwrap();
    super::run_with_channels(|id, initial| FileStorage::open(&data.path().join(id.to_string()), initial))
        .unwrap();
}

#[test]
fn file_storage_passes_conformance_suite() {
    let data = tempfile::tempdir().unwrap();
    let open = |name: &str, initial| FileStorage::open(&data.path().join(name), &initial).unwrap();
    conformance::check_durable(open).unwrap();
    conformance::check_sync(data.path(), |path, initial| FileStorage::open(path, &initial).unwrap()).unwrap();
}

fn open(directory: &Path) -> FileStorage {
    FileStorage::open(directory, &Membership::of_voters([NodeId(1)])).unwrap()
}

/// Appends two entries in `term` and writes the matching hard state. All earlier terms must be written first.
fn write_term(storage: &mut FileStorage, term: u64) {
    let entries = [2 * term - 1, 2 * term].map(|index| Entry::command(EntryId::new(term, index), "command"));
    let hard_state = Some(HardState { term: Term(term), ..HardState::default() });
    let entries = vec![entries.to_vec().try_into().unwrap()];
    storage.write(&Ready { entries, hard_state, must_sync: true, ..Ready::default() }).unwrap();
}

fn term_and_last_index(storage: &FileStorage) -> (Term, LogIndex) {
    (storage.reader().hard_state().term, storage.reader().last_index().unwrap())
}

#[test]
fn torn_write_is_truncated_on_open() {
    let data = tempfile::tempdir().unwrap();
    let (mut storage, path) = (open(data.path()), data.path().join("log"));
    write_term(&mut storage, 1);
    let synced = fs::read(&path).unwrap().len();
    write_term(&mut storage, 2);
    drop(storage);
    let whole = fs::read(&path).unwrap();
    for end in synced..whole.len() {
        let zeros = vec![0; whole.len() - end];
        for torn in [whole[..end].to_vec(), [&whole[..end], &zeros].concat()] {
            fs::write(&path, torn).unwrap();
            let mut storage = open(data.path());
            assert_eq!(term_and_last_index(&storage), (Term(1), LogIndex(2)), "torn at byte {end}");
            write_term(&mut storage, 2);
            assert_eq!(fs::read(&path).unwrap(), whole, "torn at byte {end}");
        }
    }
}

#[test]
fn file_from_interrupted_compaction_is_ignored() {
    let data = tempfile::tempdir().unwrap();
    write_term(&mut open(data.path()), 1);
    fs::write(data.path().join("log.new"), [7; 1000]).unwrap();
    write_term(&mut open(data.path()), 2);
    assert_eq!(term_and_last_index(&open(data.path())), (Term(2), LogIndex(4)));
}

#[test]
fn open_fails_on_corrupt_first_record() {
    let data = tempfile::tempdir().unwrap();
    fs::write(data.path().join("log"), [0; 100]).unwrap();
    assert!(FileStorage::open(data.path(), &Membership::default()).is_err());
}

type SendMessages = Box<dyn FnMut(&mut Vec<Envelope>)>;

/// Three manually driven nodes, without threads or clocks. The first is the initial leader.
struct Manual {
    nodes: [Node<MemStorage, SendMessages>; 3],
    in_flight: Rc<RefCell<VecDeque<Envelope>>>,
    is_first_isolated: bool,
}

impl Manual {
    fn new() -> Self {
        let (ids, in_flight) = ([1, 2, 3].map(NodeId), Rc::new(RefCell::new(VecDeque::new())));
        let nodes = ids.map(|id| {
            let queue = Rc::clone(&in_flight);
            let send: SendMessages = Box::new(move |messages| queue.borrow_mut().extend(messages.drain(..)));
            Node::new(id, MemStorage::with_voters(ids), send).unwrap()
        });
        let mut cluster = Self { nodes, in_flight, is_first_isolated: false };
        cluster.elect(0);
        cluster
    }

    fn elect(&mut self, node: usize) {
        for node in &mut self.nodes {
            node.raw.forget_leader();
        }
        self.nodes[node].raw.campaign().unwrap();
        self.deliver_all();
        assert_eq!(self.nodes[node].raw.role(), StateRole::Leader);
    }

    fn deliver_all(&mut self) {
        loop {
            for node in &mut self.nodes {
                node.handle_readys().unwrap();
            }
            let Some(envelope) = self.in_flight.borrow_mut().pop_front() else { return };
            let is_lost = self.is_first_isolated && [envelope.from, envelope.to].contains(&NodeId(1));
            let receiver = self.nodes.iter_mut().find(|node| node.raw.id() == envelope.to);
            if let Some(receiver) = receiver.filter(|_| !is_lost) {
                receiver.raw.step(envelope).unwrap();
            }
        }
    }

    fn request(&mut self, node: usize, request: Request) -> Receiver<Reply> {
        let (client, reply) = bounded(1);
        self.nodes[node].on_request(request, client);
        self.deliver_all();
        reply
    }
}

/// Sends `requests` to an isolated leader and returns its replies. The partition heals after a new leader has
/// applied `writes` commands.
fn replies_from_deposed_leader(requests: &[Request], writes: u64) -> Vec<Reply> {
    let mut cluster = Manual::new();
    cluster.is_first_isolated = true;
    let replies: Vec<_> = requests.iter().map(|request| cluster.request(0, *request)).collect();
    cluster.elect(1);
    for key in 0..writes {
        assert_eq!(cluster.request(1, Request::Put(key, 0)).try_recv(), Ok(Reply::Done));
    }
    assert!(replies.iter().all(Receiver::is_empty));
    cluster.is_first_isolated = false;
    for _ in 0..3 {
        cluster.nodes[1].raw.tick();
        cluster.deliver_all();
    }
    replies.iter().map(|reply| reply.try_recv().unwrap()).collect()
}

/// The new leader commits only its no-op, so nothing is committed at the index of the second command.
#[test]
fn commands_and_reads_fail_on_deposed_leader() {
    let requests = [Request::Put(1, 1), Request::Put(2, 2), Request::Get(1)];
    assert_eq!(replies_from_deposed_leader(&requests, 0), [Reply::Failed; 3]);
}

#[test]
fn command_outcome_is_unknown_after_snapshot() {
    let replies = replies_from_deposed_leader(&[Request::Put(1, 1)], 2 * COMPACT_AFTER_ENTRIES);
    assert_eq!(replies, [Reply::Unknown]);
}

#[test]
fn membership_change_is_unknown_on_deposed_leader() {
    let change = Request::Change(ChangeStep::AddLearner(NodeId(4)));
    assert_eq!(replies_from_deposed_leader(&[change], 3), [Reply::Unknown]);
}

#[test]
fn leader_self_removal_is_reported_as_done() {
    let reply = Manual::new().request(0, Request::Change(ChangeStep::Remove(NodeId(1))));
    assert_eq!(reply.try_recv(), Ok(Reply::Done));
}
