//! A state machine whose commands and queries have a caller-specified cost.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use quorate::{
    GroupId, Import, Replicated,
    internals::{Load, RawClient},
    server::ServerConfig,
    tcp::TcpOptions,
};
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Costly {
    pub(super) commands: usize,
    ballast: Bytes,
    /// The part of [`RUNS`] that has begun on this replica.
    #[serde(skip)]
    pub(super) own_runs: Arc<AtomicUsize>,
}

thread_local! {
    /// The number of costly commands and queries that have begun on any server in this thread's simulation.
    static RUNS: Cell<usize> = const { Cell::new(0) };
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Cost {
    Free,
    ReplyBytes(usize),
    Millis(u32),
}

#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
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
        if !matches!(cost, Cost::Free) {
            RUNS.set(RUNS.get() + 1);
            self.own_runs.fetch_add(1, Ordering::Relaxed);
        }
        let mut padding = Bytes::new();
        match cost {
            Cost::Free => {}
            Cost::ReplyBytes(bytes) => padding = vec![0; bytes].into(),
            Cost::Millis(millis) => sleep(millis * MILLISECOND),
        }
        Receipt { commands: self.commands, runs: self.runs(), padding }
    }
}

impl Default for Costly {
    fn default() -> Self {
        Self::with_size(0)
    }
}

impl Costly {
    /// Returns a state of this size, and resets the count of [`runs`](Self::runs).
    pub(super) fn with_size(bytes: usize) -> Self {
        RUNS.set(0);
        Self { commands: 0, ballast: vec![0; bytes].into(), own_runs: Arc::default() }
    }

    /// Returns how many commands and queries that are not free have begun on any server.
    pub(super) fn runs(&self) -> usize {
        RUNS.get()
    }

    /// Starts a server at [`ADDRESS`], and a modest client that has sent one command.
    pub(super) fn serve(&self, change: impl FnOnce(&mut ServerConfig)) -> (Server<Self>, Client<Self>) {
        let builder = server(ADDRESS).configure(change);
        let server = if self.ballast.is_empty() {
            builder.start(self.clone()).unwrap()
        } else {
            Import::new(directory(ADDRESS)).create(self.clone()).unwrap();
            builder.start(Self::default()).unwrap()
        };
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
