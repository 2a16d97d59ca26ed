//! A template for benchmarking your own state machine: `apply` alone, and commands replicated by three servers.
//!
//! Copy this file into your crate, and replace `Prices` and `command`. See `docs/guide/benchmarking.md`.

#![expect(clippy::expect_used, reason = "a bench that fails has nothing to measure")]

use std::{collections::BTreeMap, error::Error, hint::black_box, time::Duration};

use criterion::{BenchmarkId, Criterion, Throughput};
use quorate::{CallError, Client, Replicated, TestCluster, log::DiskOptions};
use serde::{Deserialize, Serialize};

/// Commands cycle through this many articles, so that the state stops growing.
const ARTICLES: u64 = 10_000;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Prices(BTreeMap<u64, u64>);

#[derive(Serialize, Deserialize)]
enum Command {
    Set { article: u64, price: u64 },
}

impl Replicated for Prices {
    type Command = Command;
    type Reply = Option<u64>;
    type Query = u64;
    type Answer = Option<u64>;

    fn apply(&mut self, command: Command) -> Option<u64> {
        match command {
            Command::Set { article, price } => self.0.insert(article, price),
        }
    }

    fn query(&self, article: u64) -> Option<u64> {
        self.0.get(&article).copied()
    }
}

/// Returns the command with this sequence number.
fn command(number: u64) -> Command {
    Command::Set { article: number % ARTICLES, price: number }
}

fn measure_apply(criterion: &mut Criterion) {
    let mut state = Prices::default();
    let mut number = 0;
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(1));
    group.bench_function("alone", |bencher| {
        bencher.iter(|| {
            number += 1;
            state.apply(black_box(command(number)))
        });
    });
    group.finish();
}

fn measure_replicated(criterion: &mut Criterion, client: &Client<Prices>) {
    let mut first = 0;
    let mut group = criterion.benchmark_group("replicated");
    for count in [1, 16, 256] {
        group.throughput(Throughput::Elements(count));
        group.bench_function(BenchmarkId::from_parameter(count), |bencher| {
            bencher.iter(|| {
                pipeline(client, first, count).expect("a healthy cluster applies commands");
                first += count;
            });
        });
    }
    group.finish();
}

/// Sends `count` commands without waiting, and then waits for all replies.
fn pipeline(client: &Client<Prices>, first: u64, count: u64) -> Result<(), CallError> {
    let mut in_flight = Vec::new();
    for number in first..first + count {
        in_flight.push(client.call_async(command(number)));
    }
    for mut call in in_flight {
        call.wait(TIMEOUT)?;
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut criterion = Criterion::default().sample_size(20).configure_from_args();
    measure_apply(&mut criterion);

    // A test cluster has small log segments, whose rollovers would distort the result.
    let cluster = TestCluster::start_with(3, Prices::default(), |builder| {
        builder.configure(|config| config.disk.segment_bytes = DiskOptions::default().segment_bytes)
    })?;
    measure_replicated(&mut criterion, &cluster.client());
    criterion.final_summary();
    Ok(())
}
