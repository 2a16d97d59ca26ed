//! Three servers in one process, with many groups on all of them. The cases of `groups` measure these.
//!
//! Each server has the same parts as a [`quorate::Server`] with groups: a host, a log, and TCP connections to the
//! others. It has no catalogue of groups, so that thousands of groups can be created quickly.

mod load;

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use quorate::{
    GroupId, NodeId,
    consensus::{Config, Membership, StateRole},
    log::{DiskLog, DiskOptions},
    logging,
    node::{Handle, Host, Node, Options},
    transport::tcp::{Identity, TcpOptions, TcpTransport},
};

use crate::{Failure, counter::Counter};

/// How long all groups together may take to elect their leaders.
const PATIENCE: Duration = Duration::from_secs(120);

/// If each group has its own log, its files are smaller. Otherwise it would take minutes to prepare them.
const SEPARATE_SEGMENT_BYTES: u64 = 4 << 20;

const SERVERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Where groups write their entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Logs {
    /// To the log of their server, which all groups share.
    Shared,
    /// To a separate log for each group, with its own writer thread.
    Separate,
}

/// Three servers, and the groups on them.
pub struct Servers {
    servers: Vec<Server>,
    groups: Vec<Group>,
}

struct Server {
    id: NodeId,
    directory: std::path::PathBuf,
    host: Host,
    log: DiskLog,
    transport: TcpTransport,
}

/// A group, with a node on each server.
struct Group {
    nodes: Vec<Node<Counter>>,
}

impl Servers {
    /// Starts three servers without groups, with their logs in `directory`.
    ///
    /// # Errors
    /// Fails if a server cannot be started.
    pub fn start(directory: &Path) -> Result<Self, Failure> {
        let start = |id: NodeId| {
            let directory = directory.join(id.0.to_string());
            let log = DiskLog::open(directory.join("log"), DiskOptions::default(), logging::discard())?;
            let identity = Identity { cluster: 1, node: id, incarnation: log.incarnation() };
            let mut tcp = TcpOptions::default();
            tcp.overrides.incarnations_in_memory = true;
            let transport = TcpTransport::bind("127.0.0.1:0", identity, tcp, logging::discard())?;
            let (options, config) = (Options::default(), Config::new(id, 1));
            let [heartbeat, election] =
                [config.heartbeat_ticks, config.election_ticks].map(|ticks| options.tick * ticks);
            let host = Host::new(1)?.with_quiescence(Some(&transport), heartbeat, election)?;
            Ok::<_, Failure>(Server { id, directory, host, log, transport })
        };
        let servers = SERVERS.into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
        for server in &servers {
            for peer in servers.iter().filter(|peer| peer.id != server.id) {
                server.transport.set_peer(peer.id, peer.transport.local_address().to_string());
            }
        }
        Ok(Self { servers, groups: Vec::new() })
    }

    /// Starts so many more groups on all three servers, and waits until each has a leader. The servers lead about the
    /// same number of groups.
    ///
    /// # Errors
    /// Fails if a group cannot be started, or if it elects no leader.
    pub fn add_groups(&mut self, count: usize, logs: Logs) -> Result<(), Failure> {
        let begin = self.groups.len();
        for number in begin..begin + count {
            let group = self.start_group(u32::try_from(number)? + 1, logs)?;
            self.groups.push(group);
        }
        self.groups[begin..].iter().enumerate().for_each(|(number, group)| group.elect(number));
        self.wait_for_leaders()
    }

    fn start_group(&self, id: u32, logs: Logs) -> Result<Group, Failure> {
        let group = GroupId(id);
        let mut nodes = Vec::with_capacity(SERVERS.len());
        for server in &self.servers {
            let (initial_members, sender) =
                (Membership::of_voters(SERVERS), server.transport.sender_of(group));
            let config = Config::new(server.id, u64::from(id) << 8 | server.id.0);
            let options = Options::default();
            let node = match logs {
                Logs::Shared => {
                    let storage = server.log.group(group, server.id, initial_members)?;
                    server.host.start(
                        config,
                        options,
                        Counter::default(),
                        storage,
                        sender,
                        logging::discard(),
                    )?
                }
                Logs::Separate => {
                    let directory = server.directory.join(id.to_string());
                    let settings =
                        DiskOptions { segment_bytes: SEPARATE_SEGMENT_BYTES, ..DiskOptions::default() };
                    let log = DiskLog::open(directory, settings, logging::discard())?;
                    let storage = log.group(group, server.id, initial_members)?;
                    Node::start(config, options, Counter::default(), storage, sender, logging::discard())?
                }
            };
            server.transport.attach_group(group, server.id, node.handle());
            nodes.push(node);
        }
        Ok(Group { nodes })
    }

    fn wait_for_leaders(&self) -> Result<(), Failure> {
        let begin = Instant::now();
        while self.groups.iter().any(|group| group.leader().is_none()) {
            if begin.elapsed() > PATIENCE {
                return Err("not every group has elected a leader".into());
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Group {
    /// Makes the node of the next server campaign at once, without waiting for an election timeout.
    fn elect(&self, number: usize) {
        self.nodes[number % self.nodes.len()].handle().campaign();
    }

    fn leader(&self) -> Option<Handle<Counter>> {
        let mut handles = self.nodes.iter().map(Node::handle);
        handles.find(|handle| handle.status().core.role == StateRole::Leader)
    }
}
