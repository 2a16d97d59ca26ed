//! Keeps a client without a cluster ID from choosing among several clusters by chance.
//!
//! Servers that are started with neither `cluster` nor `join` each create a cluster of their own. Clients that list
//! them in different orders would then see different data. Before a client adopts a cluster with only one member, it
//! therefore dials its other addresses, and rejects the cluster if one of them responds as a different cluster.
//!
//! An address that is silent, or whose server is in no cluster yet, is no evidence: it may be meant for a server that
//! will be added later. A cluster with several members was set up on purpose, and is adopted without delay.

use std::{collections::BTreeMap, io, net::SocketAddr, time::Duration};

use super::seeds::expand_seed;
use crate::{
    env::{
        channel::{Sender, unbounded},
        sync::Mutex,
        thread,
    },
    group::GroupId,
    protocol::{self, GroupRequest, Response},
    tcp::{
        TcpOptions,
        internals::{
            ConnectError, ServerConnection, connect_to_server,
            frame::{FrameReader, Kind},
        },
    },
};

/// A client's configured addresses, and what it has learned about their clusters.
pub(super) struct AmbiguityCheck {
    seeds: Vec<String>,
    /// For each cluster that was checked, the different cluster that responded, if any. A rejection is remembered, so
    /// that it does not end when the other server restarts. The lock is held throughout a check.
    rivals: Mutex<BTreeMap<u64, Option<u64>>>,
}

/// Dials an address, and reports if its server belongs to a cluster other than `cluster`.
#[derive(Clone)]
struct Probe {
    cluster: u64,
    /// The address at which `cluster` was found, which need not be dialed again.
    found_at: String,
    tcp: TcpOptions,
    /// Receives the other cluster's ID, or the reason that an address could not be dialed at all.
    results: Sender<io::Result<u64>>,
}

impl AmbiguityCheck {
    pub(super) fn new(seeds: Vec<String>) -> Self {
        Self { seeds, rivals: Mutex::default() }
    }

    /// Returns whether the seeds may lead to a server other than the one at `address`. Blocks during a DNS lookup.
    pub(super) fn has_other_address(&self, address: &str) -> bool {
        let has_other_seed = self.seeds.iter().any(|seed| seed != address);
        has_other_seed || (address.parse::<SocketAddr>().is_err() && expand_seed(address).len() > 1)
    }

    /// Fails if a seed responds as a cluster other than `found`, the single-server cluster at `address`. Blocks for up
    /// to the connection timeout.
    pub(super) fn check(&self, found: u64, address: &str, tcp: &TcpOptions) -> Result<(), ConnectError> {
        let mut rivals = self.rivals.lock();
        let rival = match rivals.get(&found) {
            Some(rival) => *rival,
            None => {
                self.find_rival(found, address, tcp).map_err(|error| ConnectError::connect_failed(&error))?
            }
        };
        rivals.insert(found, rival);
        let Some(other) = rival else { return Ok(()) };
        rivals.insert(other, Some(found));
        Err(ConnectError::AmbiguousCluster { found, other })
    }

    /// Dials all seeds in parallel, and returns the first cluster other than `cluster` that responds.
    fn find_rival(&self, cluster: u64, address: &str, tcp: &TcpOptions) -> io::Result<Option<u64>> {
        let (results, received) = unbounded();
        let probe = Probe { cluster, found_at: address.to_owned(), tcp: tcp.clone(), results };
        for seed in &self.seeds {
            probe.spawn(seed.clone(), Probe::dial_seed);
        }
        // The channel closes once all probes have finished.
        drop(probe);
        received.recv_timeout(tcp.timeout).ok().transpose()
    }
}

impl Probe {
    fn spawn(&self, address: String, dial: fn(&Self, &str)) {
        let probe = self.clone();
        if let Err(error) = thread::spawn("quorate-client-probe", move || dial(&probe, &address)) {
            let _sent = self.results.send(Err(error));
        }
    }

    fn dial_seed(&self, seed: &str) {
        for address in expand_seed(seed) {
            if address != self.found_at {
                self.spawn(address, Self::dial);
            }
        }
    }

    fn dial(&self, address: &str) {
        let connection = connect_to_server(address, &self.tcp, self.tcp.timeout, Some(self.cluster), None);
        if let Err(ConnectError::OtherCluster { found, .. }) = connection {
            let _sent = self.results.send(Ok(found));
        }
    }
}

/// Asks the server on a new connection how many members its cluster has, and waits up to `limit` for the response.
/// Returns the connection with `read_timeout` as its read timeout.
pub(super) fn count_members(
    mut connection: ServerConnection,
    limit: Duration,
    read_timeout: Duration,
) -> io::Result<(ServerConnection, usize)> {
    let request = GroupRequest::Topology.to(GroupId::MAIN);
    connection.writing.send_frame(Kind::Request, &protocol::encode(0, &request))?;
    connection.socket.set_read_timeout(Some(limit))?;
    let mut frames = FrameReader::new(connection.reading, connection.max_request_bytes);
    let topology = loop {
        let frame = frames.read_next().map_err(io::Error::other)?;
        match protocol::decode(&frame.body).and_then(|(_, response)| response) {
            _ if frame.kind == Kind::Pong => {}
            Some(Response::Members(_)) => {}
            Some(Response::Topology(topology)) => break topology,
            _ => return Err(io::Error::other("the server is starting, stopping or overloaded")),
        }
    };
    connection.reading = frames.into_inner();
    connection.socket.set_read_timeout(Some(read_timeout))?;
    Ok((connection, topology.members.len()))
}
