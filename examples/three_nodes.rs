//! Three nodes that use Quorate's main loop, on-disk log and TCP transport. The leader is stopped and then
//! restarted.
//!
//! The example needs the `quorate-node`, `quorate-log` and `quorate-tcp` crates. See `docs/guide/nodes.md`
//! for a walkthrough.
//!
//! Run it with `cargo run --example three_nodes`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    fs,
    io::{self, Read},
    path::Path,
    process, thread,
    time::Duration,
};

use quorate_log::{DiskLog, DiskOptions};
use quorate_node::{
    BoxError, GroupId, Node, Outcome, StateMachine,
    consensus::{Bytes, EntryId, Membership, NodeId, StateRole, WriteSnapshotFn},
    logging,
};
use quorate_tcp::{Identity, Secret, TcpOptions, TcpTransport};

/// The state machine: a counter that each command adds to.
#[derive(Default)]
struct Counter {
    total: i64,
}

impl StateMachine for Counter {
    /// The total after the command, or `None` if the command was invalid.
    type Reply = Option<i64>;
    type Query = ();
    type Answer = i64;

    /// Every node calls this for every command, in the same order. It must be deterministic, so it must not
    /// use the clock, random numbers, or other external input.
    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<Option<i64>, BoxError> {
        // An error would stop the node, so an invalid command is reported in the reply.
        let amount = String::from_utf8_lossy(command).parse().ok();
        let total = amount.and_then(|amount| self.total.checked_add(amount));
        self.total = total.unwrap_or(self.total);
        Ok(total)
    }

    fn query(&self, (): ()) -> i64 {
        self.total
    }

    /// Takes a snapshot, which replaces old entries when the log is compacted.
    fn snapshot(&self) -> WriteSnapshotFn {
        let total = self.total;
        Box::new(move |output| write!(output, "{total}"))
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.total = io::read_to_string(snapshot)?.parse()?;
        Ok(())
    }
}

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

/// A node and its transport. In production, each member usually runs in its own process.
struct Member {
    node: Node<Counter>,
    transport: TcpTransport,
}

type Group = BTreeMap<NodeId, Member>;

const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> Result<()> {
    let data = env::temp_dir().join(format!("three_nodes-{}", process::id()));
    fs::create_dir(&data)?;
    let secret = Secret::generate()?;
    let mut group = Group::new();
    for id in VOTERS {
        join(&mut group, id, start(id, &data.join(id.to_string()), &secret)?);
    }
    let leader = wait_for_leader(&group);
    println!("added 10 via leader {leader}: the total is {}", add(&group[&leader], 10)?);

    // You can send commands to any node. Followers forward them to the leader.
    let follower = if leader == VOTERS[0] { VOTERS[1] } else { VOTERS[0] };
    println!("added 5 via follower {follower}: the total is {}", add(&group[&follower], 5)?);

    // The two remaining nodes form a majority, so they elect a new leader and lose no committed command.
    group.remove(&leader);
    let next = wait_for_leader(&group);
    println!("stopped {leader}, added 1 via new leader {next}: the total is {}", add(&group[&next], 1)?);

    // The node restarts with an empty state machine, replays its log, and then catches up.
    join(&mut group, leader, start(leader, &data.join(leader.to_string()), &secret)?);
    // A query is not written to the log, but is still linearizable on every node.
    let total = group[&leader].node.handle().query(()).wait(TIMEOUT)?.applied().ok_or("no leader")?;
    println!("restarted {leader} and queried it: the total is {total}");
    assert_eq!(total, 16);

    drop(group);
    Ok(fs::remove_dir_all(data)?)
}

/// Starts a node from its data directory. If the directory is empty, the node waits until both other voters
/// have accepted it, which they refuse if it has lost its data.
fn start(id: NodeId, directory: &Path, secret: &Secret) -> Result<Member> {
    let logger = logging::to_stderr(logging::Level::Error);
    let options = DiskOptions { segment_bytes: 1 << 20, ..DiskOptions::default() };
    let log = DiskLog::open(directory.join("log"), options, logger.clone())?;
    let storage = log.group(GroupId::DEFAULT, id, Membership::of_voters(VOTERS))?;

    let identity = Identity { cluster: 7, node: id, incarnation: storage.incarnation() };
    // Port 0 picks any free port. In production, use a port that the peers know.
    let address = "127.0.0.1:0";
    let options = TcpOptions {
        address: Some(address.into()),
        secret: Some(secret.clone()),
        incarnations: Some(directory.join("incarnations")),
        ..TcpOptions::default()
    };
    let transport = TcpTransport::bind(address, identity, options, logger.clone())?;

    let node = Node::builder(id).logger(logger).start(Counter::default(), storage, transport.sender())?;
    // Start delivering incoming messages to the node.
    transport.attach(node.handle());
    Ok(Member { node, transport })
}

/// Adds a member to `group` and exchanges addresses between it and the other members.
fn join(group: &mut Group, id: NodeId, member: Member) {
    for (other_id, other) in group.iter() {
        member.transport.set_peer(*other_id, other.transport.local_address().to_string());
        other.transport.set_peer(id, member.transport.local_address().to_string());
    }
    group.insert(id, member);
}

/// Waits until all nodes agree on a leader.
fn wait_for_leader(group: &Group) -> NodeId {
    loop {
        let cores: Vec<_> = group.values().map(|member| member.node.handle().status().core).collect();
        let leader = cores.iter().find(|core| core.role == StateRole::Leader).map(|core| core.id);
        if let Some(leader) = leader
            && cores.iter().all(|core| core.leader == Some(leader))
        {
            return leader;
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Proposes adding `amount` via `member`, and returns the new total.
fn add(member: &Member, amount: i64) -> Result<i64> {
    loop {
        match member.node.handle().propose(amount.to_string()).wait(TIMEOUT)? {
            Outcome::Applied(total) => return total.ok_or_else(|| "the total is out of range".into()),
            // The command definitely had no effect, so it is safe to retry once there is a new leader.
            Outcome::Rejected(rejection) => println!("  {rejection}"),
            // The command may have taken effect, so a retry could add the amount twice. A `Server` retries
            // safely.
            Outcome::Unknown(reason) => return Err(reason.to_string().into()),
        }
        thread::sleep(Duration::from_millis(100));
    }
}
