//! Groups that three servers share, and that quiesce when they have nothing to do.

use std::{collections::BTreeMap, thread, time::Duration};

use bytes::Bytes;
use quorate::{
    GroupId, LeadershipChange, NodeId,
    consensus::{Config, MemStorage, StateRole},
    node::{Handle, Host, Node, Options, Outcome},
    transport::tcp::TcpTransport,
};

use crate::tcp::{
    support::cluster::{Journal, logger, options, transport, with_backoff},
    wait::{PATIENCE, eventually},
};

const GROUPS: u32 = 20;
const SERVERS: [u64; 3] = [1, 2, 3];

struct Server {
    transport: TcpTransport,
    host: Host,
    nodes: BTreeMap<GroupId, Node<Journal>>,
}

struct Servers {
    servers: BTreeMap<u64, Server>,
    storages: BTreeMap<(u64, GroupId), MemStorage>,
    lives: u64,
    /// The time without a server heartbeat after which a server counts as dead.
    timeout: Duration,
}

impl Servers {
    /// Three servers whose groups quiesce.
    fn quiesced() -> Self {
        Self::with_timeout(options().tick * 10)
    }

    fn with_timeout(timeout: Duration) -> Self {
        let mut servers = Self { servers: BTreeMap::new(), storages: BTreeMap::new(), lives: 0, timeout };
        SERVERS.into_iter().for_each(|id| servers.start(id));
        servers.wait_for_quiesce();
        servers
    }

    /// Starts a server with all its groups, as its storages are.
    fn start(&mut self, id: u64) {
        let Options { tick, .. } = options();
        let transport = transport(id, with_backoff(tick * 4));
        for (other, server) in &self.servers {
            server.transport.set_peer(NodeId(id), transport.local_address().to_string());
            transport.set_peer(NodeId(*other), server.transport.local_address().to_string());
        }
        let host = Host::new(2).unwrap().with_quiescence(Some(&transport), tick, self.timeout).unwrap();
        self.servers.insert(id, Server { transport, host, nodes: BTreeMap::new() });
        (1..=GROUPS).for_each(|group| self.start_node(id, GroupId(group)));
    }

    fn start_node(&mut self, id: u64, group: GroupId) {
        self.lives += 1;
        let voters = SERVERS.map(NodeId);
        let storage = self.storages.entry((id, group)).or_insert_with(|| MemStorage::with_voters(voters));
        let server = self.servers.get_mut(&id).unwrap();
        let (config, sender) = (Config::new(NodeId(id), self.lives), server.transport.sender_of(group));
        let journal = Journal::default();
        let node = server.host.start(config, options(), journal, storage.clone(), sender, logger()).unwrap();
        server.transport.attach_group(group, NodeId(id), node.handle());
        server.nodes.insert(group, node);
    }

    fn handles(&self) -> impl Iterator<Item = Handle<Journal>> + '_ {
        self.servers.values().flat_map(|server| server.nodes.values()).map(Node::handle)
    }

    fn wait_for_quiesce(&self) {
        eventually("all quiesce", || self.handles().all(|node| node.status().is_quiesced).then_some(()));
    }

    /// Proposes in a group, on any server, until it is applied.
    fn apply(&self, group: GroupId, command: &'static [u8]) {
        eventually("a command is applied", || {
            let node = self.servers.values().find_map(|server| server.nodes.get(&group))?;
            let ticket = node.handle().propose(Bytes::from_static(command));
            matches!(ticket.wait(PATIENCE), Ok(Outcome::Applied(_))).then_some(())
        });
    }

    /// On which server a group's leader is.
    fn leader(&self, group: GroupId) -> u64 {
        let leads = |server: &Server| {
            server.nodes.get(&group).is_some_and(|node| node.handle().status().core.role == StateRole::Leader)
        };
        eventually("somebody leads", || {
            self.servers.iter().find(|(_, server)| leads(server)).map(|(id, _)| *id)
        })
    }
}

fn groups() -> impl Iterator<Item = GroupId> {
    (1..=GROUPS).map(GroupId)
}

#[test]
fn groups_that_quiesce_count_no_time_until_they_are_wanted() {
    let servers = Servers::quiesced();
    let ticks = || servers.handles().map(|node| node.status().counters.ticks).sum::<u64>();
    // A machine that is held up may take a server for dead, and wake its groups.
    eventually("no node is ticked", || {
        let before = ticks();
        thread::sleep(Duration::from_millis(300));
        (ticks() == before).then_some(())
    });
    groups().for_each(|group| servers.apply(group, b"a"));
    servers.wait_for_quiesce();
}

#[test]
fn groups_wake_up_when_a_server_dies_and_when_it_comes_back() {
    let mut servers = Servers::quiesced();
    drop(servers.servers.remove(&2));
    groups().for_each(|group| servers.apply(group, b"without it"));
    servers.wait_for_quiesce();
    servers.start(2);
    for group in groups() {
        let has_all = || {
            let status = servers.servers[&2].nodes[&group].handle().status();
            status.core.leader.is_some() && status.core.applied.0 >= 2
        };
        eventually("it catches up", || has_all().then_some(()));
    }
    servers.wait_for_quiesce();
}

#[test]
fn quiesced_groups_elect_new_leaders_as_soon_as_the_connections_of_a_server_are_closed() {
    // Only the report of the transport can wake the followers.
    let mut servers = Servers::with_timeout(Duration::MAX);
    let gone = servers.leader(GroupId(1));
    let server = servers.servers.remove(&gone).unwrap();
    server.transport.stop();
    groups().for_each(|group| assert_ne!(servers.leader(group), gone));
}

#[test]
fn a_leader_that_stops_while_its_server_goes_on_is_replaced() {
    let mut servers = Servers::quiesced();
    let group = GroupId(3);
    let leader = servers.leader(group);
    // Dropped, it does not hand leadership on.
    drop(servers.servers.get_mut(&leader).unwrap().nodes.remove(&group));
    servers.apply(group, b"after it");
    servers.start_node(leader, group);
    servers.wait_for_quiesce();
}

#[test]
fn a_leader_that_quiesces_wakes_up_for_its_guard() {
    let servers = Servers::quiesced();
    let group = GroupId(5);
    let node = servers.servers[&servers.leader(group)].nodes[&group].handle();
    assert!(matches!(node.leadership().next(), Some(LeadershipChange::Started(_))));
}
