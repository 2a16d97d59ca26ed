//! A state machine whose commands and queries have a caller-specified cost.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use quorate::{
    GroupId, Replicated,
    internals::{Load, RawClient},
    server::ServerConfig,
    tcp::TcpOptions,
};
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Costly {
    pub(super) commands: usize,
    ballast: Bytes,
    #[serde(skip)]
    runs: Arc<AtomicUsize>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Cost {
    Free,
    ReplyBytes(usize),
    Millis(u32),
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) commands: usize,
    pub(super) runs: usize,
    pub(super) padding: Bytes,
}

impl Replicated for Costly {
    type Command = Cost;
    type Reply = Receipt;
    type Query = Cost;
    type Answer = Receipt;

    fn apply(&mut self, cost: Cost) -> Receipt {
        self.commands += 1;
        self.query(cost)
    }

    fn query(&self, cost: Cost) -> Receipt {
        self.runs.fetch_add((!matches!(cost, Cost::Free)).into(), Ordering::Relaxed);
        let mut padding = Bytes::new();
        match cost {
            Cost::Free => {}
            Cost::ReplyBytes(bytes) => padding = vec![0; bytes].into(),
            Cost::Millis(millis) => sleep(millis * MILLISECOND),
        }
        Receipt { commands: self.commands, runs: self.runs(), padding }
    }
}

impl Costly {
    pub(super) fn with_size(bytes: usize) -> Self {
        Self { ballast: vec![0; bytes].into(), ..Self::default() }
    }

    /// Returns how many commands and queries that are not free have begun on this state and its clones.
    pub(super) fn runs(&self) -> usize {
        self.runs.load(Ordering::Relaxed)
    }

    /// Starts a server at [`ADDRESS`], and a modest client that has sent one command.
    pub(super) fn serve(&self, change: impl FnOnce(&mut ServerConfig)) -> (Server<Self>, Client<Self>) {
        let server = server(ADDRESS).configure(change).start(self.clone()).unwrap();
        let modest = client::<Self>(&[ADDRESS]);
        modest.call(Cost::Free).unwrap();
        (server, modest)
    }

    /// Starts a cluster whose servers have clones of this state.
    pub(super) fn cluster<const N: usize>(&self, addresses: &[String; N]) -> [Server<Self>; N] {
        let servers = addresses.each_ref().map(|address| (server(address).cluster(addresses), self.clone()));
        start_with(servers).map(Result::unwrap)
    }

    /// Starts a group on a server. Its only replica is at `address`.
    pub(super) fn group(&self, server: &Server<Self>, name: &str, address: &str) -> LocalGroup<Self> {
        server.group(name).on([address]).timeout(TIMEOUT).start(self.clone()).unwrap()
    }
}

pub(super) fn connect(address: &str) -> RawClient {
    let options = TcpOptions { secret: Some(secret()), ..TcpOptions::default() };
    RawClient::connect(address, &options, TIMEOUT).unwrap()
}

pub(super) fn send(connection: &mut RawClient, load: Load, cost: Cost, count: usize) {
    connection.send_load(GroupId::MAIN, load, &quorate::state::encode(&cost).unwrap(), count).unwrap();
}

/// Sends `count` equal requests on a new connection to [`ADDRESS`].
pub(super) fn burst(load: Load, cost: Cost, count: usize) -> RawClient {
    let mut connection = connect(ADDRESS);
    send(&mut connection, load, cost, count);
    connection
}

#[test]
fn burst_of_background_reads_waits_in_the_client() {
    simulate(|| {
        let server = server(ADDRESS).start(Costly::default()).unwrap();
        let client = client::<Costly>(&[ADDRESS]).with_background_reads();
        client.call(Cost::Free).unwrap();
        // The 16 threads of the server need 6 s for these, and its queue expires after 3 s.
        let reads: Vec<_> = (0..10_000).map(|_| client.query_async(Cost::Millis(10))).collect();
        takes_ms(6_000..7_500, || {
            for mut read in reads {
                read.wait(TIMEOUT).unwrap();
            }
        });
        let metrics = server.metrics().render();
        let throttled =
            metrics.lines().filter(|line| line.contains("throttles_total") && line.contains("\"rejected\""));
        assert_eq!(throttled.map(|line| line.ends_with(" 0")).collect::<Vec<_>>(), [true], "{metrics}");
    });
}

#[test]
fn dropped_reads_free_the_window() {
    simulate(|| {
        let server = server(ADDRESS).start(Costly::default()).unwrap();
        let client = client::<Costly>(&[ADDRESS]);
        for group in [server.as_ref(), client.as_ref()].map(Group::with_background_reads) {
            drop((0..2_000).map(|_| group.query_async(Cost::Millis(1))).collect::<Vec<_>>());
            group.query(Cost::Free).unwrap();
        }
    });
}
