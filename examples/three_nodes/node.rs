//! One node of a replicated counter. A number on stdin is added to the counter, and any other line reads it.

use std::{env, error::Error, io, time::Duration};

use quorate_log::{DiskLog, DiskOptions};
use quorate_node::consensus::{Membership, NodeId};
use quorate_node::{GroupId, Node, RequestError, logging::default_logger};
use quorate_tcp::{Identity, Secret, TcpOptions, TcpTransport};
use quorate_typed::{QueryTyped, Replicated, Typed, encode};

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl Replicated for Counter {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }

    fn query(&self, (): ()) -> i64 {
        self.0
    }
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let id = NodeId(env::args().nth(1).and_then(|id| id.parse().ok()).ok_or("usage: ID ADDRESS...")?);
    let voters: Vec<_> = (1..).map(NodeId).zip(env::args().skip(2)).collect();
    let (_, address) = voters.iter().find(|(voter, _)| *voter == id).ok_or("this ID has no address")?;

    let log = DiskLog::open(format!("data/{id}/log"), DiskOptions::default(), default_logger())?;
    let storage = log.group(GroupId::DEFAULT, id, Membership::of_voters(voters.iter().map(|(id, _)| *id)))?;

    // The incarnation identifies this log. The peers store it, and reject this node if it loses its log.
    let identity = Identity { cluster: 7, node: id, incarnation: log.incarnation() };
    let options = TcpOptions {
        secret: Some(Secret::from_file("cluster.secret")?),
        incarnations: Some(format!("data/{id}/incarnations").into()),
        ..TcpOptions::default()
    };
    let transport = TcpTransport::bind(address, identity, options, default_logger())?;
    for (voter, address) in voters {
        transport.set_peer(voter, address);
    }

    let node = Node::start(id, Typed::new(Counter(0)), storage, transport.sender())?;
    transport.attach(node.handle());

    let timeout = Duration::from_secs(10);
    for line in io::stdin().lines() {
        let result = match line?.trim().parse::<i64>() {
            Ok(amount) => node.handle().propose(encode(&amount)?).wait_result(timeout),
            Err(_) => node.handle().query_and_wait((), timeout),
        };
        match result {
            Ok(total) => println!("the total is {total}"),
            Err(RequestError::Rejected(reason)) => println!("rejected, so it had no effect: {reason}"),
            Err(RequestError::Unknown(reason)) => println!("unknown, so it may have an effect: {reason}"),
        }
    }
    Ok(node.stop()?)
}
