//! Checks that clients overloading the cluster neither trigger an election nor starve a well-behaved client.

use std::{io, time::Duration};

use bytes::Bytes;
use quorate::{
    Consistency, GroupId,
    internals::{Load, RawClient},
    tcp::{Role, TcpOptions},
};

use crate::{
    checks::leaders::await_preferred_leaders,
    clients::probes::ProbeKind,
    cluster::{ServerCluster, progress::PROGRESS},
    commands::{Command, Query},
    context::{Step, require},
    os,
    plan::Target,
    servers::{config, handle::Request, hosts::Hosts},
};

/// The number of requests that each hostile client sends at once.
const BURST: usize = 200;

/// The execution time of each request. One burst amounts to several election timeouts of work.
const COST: Duration = Duration::from_millis(20);

/// An upper bound on the server's admission window under a steady load of requests that each take [`COST`].
const WINDOW: u32 = 128;

/// The size of a large reply. It exceeds what a connection may buffer once the memory budget is exhausted.
const REPLY_BYTES: usize = 24_000;

/// How long a hostile client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(12);

/// The number of requests that the well-behaved client sends, including the one that opens its session.
const MODEST_REQUESTS: u32 = 7;

/// The maximum number of hostile connections with a request in progress, including closed connections.
const CONNECTIONS: u32 = 8;

/// A hostile client's behavior after each burst.
#[derive(Clone, Copy)]
enum Behavior {
    Greedy,
    NotReading,
    Vanishing,
}

struct HostileClient {
    address: String,
    options: TcpOptions,
    group: GroupId,
    load: Load,
    command: Bytes,
    behavior: Behavior,
}

/// Overloads a group through one server, which may have to forward the requests to the leader.
pub(crate) fn overload(cluster: &mut ServerCluster, group: usize, target: Target) -> Step {
    cluster.heal()?;
    let id = cluster.context.lock().groups[group].id;
    let (group, id) = match id {
        Some(id) if group > 0 && cluster.context.wanted_groups().contains(&group) => (group, id),
        _ => (0, GroupId::MAIN),
    };
    cluster.probe(ProbeKind::Call, vec![group])?;
    await_preferred_leaders(cluster)?;
    // Let any election caused by the last fault finish, so that it is not blamed on the overload.
    cluster.run_for(Duration::from_secs(1))?;
    let before = leadership(&cluster.hosts, group);
    let at = cluster.hosts.resolve(group, target)?;
    cluster.run_for(Duration::from_secs(1))?;
    require(before.1.is_some() && before == leadership(&cluster.hosts, group), "the leadership is changing")?;

    let process = cluster.operators.machine.start_process("hostile clients");
    for behavior in [Behavior::Greedy, Behavior::Greedy, Behavior::NotReading, Behavior::Vanishing] {
        let reply_bytes = [0, REPLY_BYTES][cluster.random.index(2)];
        let load = [Load::Command, Load::Query, Load::Watch][cluster.random.index(3)];
        let request = match load {
            Load::Command => quorate::state::encode(&Command::Costly(reply_bytes, COST)),
            _ => quorate::state::encode(&Query::Costly(reply_bytes, COST)),
        };
        let client = HostileClient {
            address: cluster.hosts[at].address(),
            options: TcpOptions {
                secret: config::secret(&cluster.context.plan, Role::Client),
                ..TcpOptions::default()
            },
            group: id,
            load,
            command: request.unwrap_or_default(),
            behavior,
        };
        drop(process.spawn("hostile client", move || client.run()));
    }
    cluster.run_for(Duration::from_secs(1))?;
    let begin = cluster.now();
    cluster.run_one_shot(group, "a modest client", |caller| {
        let both = || {
            caller.send(Request::Call(Command::Append(caller.next_number())))?;
            caller.send(Request::Query(Consistency::Linearizable, Query::Get))
        };
        both().and_then(|_| both()).and_then(|_| both())
    })?;
    let took = cluster.now().saturating_sub(begin);
    cluster.run_for(Duration::from_secs(1))?;
    process.kill();
    let after = leadership(&cluster.hosts, group);
    if after != before {
        let message = format!("the term and leader changed from {before:?} to {after:?}");
        return Err(cluster.context.violate(group, "leader stability under client overload", message));
    }
    // The guide's bound: a request waits for one admission window plus one request per connection. Double
    // that, because reads may take half of the state machine's time, and allow a second for queued reads.
    let window = u32::try_from(config::client_window(&cluster.context.plan)).unwrap_or(u32::MAX);
    let commands = window.min(WINDOW) + CONNECTIONS;
    if took > MODEST_REQUESTS * (2 * commands * COST + Duration::from_secs(1)) {
        return Err(cluster.context.violate(
            group,
            PROGRESS,
            format!("a modest client took {took:?} under overload"),
        ));
    }
    cluster.hosts.disturb();
    Ok(())
}

/// Returns the latest term of the main group, and the host that leads `group`.
fn leadership(hosts: &Hosts, group: usize) -> (Option<u64>, Option<usize>) {
    (hosts.statuses().map(|status| status.term).max(), hosts.leader_of(group))
}

impl HostileClient {
    /// Sends load and reconnects whenever the connection closes, until the process is killed.
    fn run(&self) {
        loop {
            let _closed = self.use_connection();
            os::sleep(Duration::from_millis(500));
        }
    }

    fn use_connection(&self) -> io::Result<()> {
        let mut connection = RawClient::connect(&self.address, &self.options, TIMEOUT)?;
        connection.send_load(self.group, self.load, &self.command, BURST)?;
        loop {
            let more = match self.behavior {
                Behavior::Greedy => {
                    connection.receive_load()?;
                    1
                }
                Behavior::NotReading => {
                    os::sleep(Duration::from_secs(1));
                    BURST
                }
                Behavior::Vanishing => return connection.receive_load().map(drop),
            };
            connection.send_load(self.group, self.load, &self.command, more)?;
        }
    }
}
