//! The `init` handshake with all nodes at the start of a run.

use std::time::Instant;

use crate::{
    cluster::{
        Cluster, INIT_TIMEOUT,
        pipes::{FromNode, NodeLines},
    },
    error::Error,
    network::{
        Network, Place,
        wire::{Destination, INIT_CLIENT},
    },
};

/// Waits until every node has responded to `init`, routing messages between nodes in the meantime.
///
/// # Errors
///
/// Fails if a node exits, writes unexpected output or does not respond in time.
pub(crate) fn initialize(cluster: &mut Cluster, network: &mut Network) -> Result<(), Error> {
    while let Some((deadline, silent)) = cluster.time_until_deadline() {
        cluster.flush();
        let wake = network.next_due().map_or(deadline, |due| due.min(deadline));
        let news = cluster.news(wake);
        if news.is_empty() && Instant::now() >= deadline {
            return Err(no_init(cluster, silent));
        }
        for news in news {
            match news {
                FromNode::Lines(batch) => accept(&batch, cluster, network)?,
                FromNode::Violation(violation) => return Err(Error::Protocol { violation }),
                FromNode::Ended(origin) => return Err(ended_early(cluster, origin.node)),
            }
        }
        while let Some((node, message)) = network.due(Instant::now()) {
            if cluster.send(node, message.line()) {
                network.journal.received(message.number, Instant::now());
            }
        }
    }
    cluster.flush();
    Ok(())
}

fn accept(batch: &NodeLines, cluster: &mut Cluster, network: &mut Network) -> Result<(), Error> {
    let node = batch.origin.node;
    for line in &batch.lines {
        let kind = line.kind();
        match line.destination {
            Destination::Node(to) => network.send(batch.arrival, batch.message(line, Place::Node(to)), kind),
            Destination::Service(to) => {
                network.send(batch.arrival, batch.message(line, Place::Service(to)), kind);
            }
            Destination::Client { client: INIT_CLIENT, in_reply_to } => {
                if let Err(problem) = cluster.confirmed(node, in_reply_to, batch.text(&line.body)) {
                    return Err(Error::InitReply { problem, stderr: cluster.stop_failed(node) });
                }
            }
            Destination::Client { client, .. } => {
                let name = cluster.name(node);
                let violation =
                    format!("{name} sent a message to c{client}, which has not sent a request yet");
                return Err(Error::Protocol { violation });
            }
        }
    }
    Ok(())
}

fn ended_early(cluster: &mut Cluster, node: usize) -> Error {
    let status = cluster.reap(node);
    Error::EndedEarly { node: cluster.name(node).to_owned(), status, stderr: cluster.stop_failed(node) }
}

/// Returns the error for a node that did not respond to `init` in time.
pub(crate) fn no_init(cluster: &mut Cluster, node: usize) -> Error {
    let seconds = INIT_TIMEOUT.as_secs();
    Error::NoInit { node: cluster.name(node).to_owned(), seconds, stderr: cluster.stop_failed(node) }
}
