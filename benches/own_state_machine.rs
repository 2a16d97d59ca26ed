//! A template for benchmarking your own state machine: `apply` alone, and commands replicated by three servers.
//!
//! Copy this file into your crate, and replace `Bank`, `preload`, `command` and `check`. See `docs/guide/benchmarking.md`.

#![expect(clippy::expect_used, reason = "a bench that fails has nothing to measure")]

use std::{cell::LazyCell, collections::BTreeMap, hint::black_box, time::Duration};

use criterion::{BenchmarkId, Criterion, Throughput};
use quorate::{Client, Replicated, TestCluster, log::DiskOptions};
use serde::{Deserialize, Serialize};

/// Commands cycle through this many accounts, so that the state does not grow.
const ACCOUNTS: u64 = 10_000;
/// The load that you expect. `apply/alone` advances the state's time by a millisecond after this many commands.
const COMMANDS_PER_MILLISECOND: u64 = 10;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Bank(BTreeMap<u64, u64>);

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit { to: u64, amount: u64 },
    Transfer { from: u64, to: u64, amount: u64 },
}

type Reply = Result<(), String>;

impl Replicated for Bank {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> Reply {
        if let Command::Transfer { from, amount, .. } = command {
            let balance = self.0.get_mut(&from).ok_or("no such account")?;
            *balance = balance.checked_sub(amount).ok_or("insufficient funds")?;
        }
        let (Command::Deposit { to, amount } | Command::Transfer { to, amount, .. }) = command;
        *self.0.entry(to).or_default() += amount;
        Ok(())
    }

    fn query(&self, (): ()) {}
}

/// Returns the commands that build the state to measure on. They are applied in order, and are not timed.
fn preload() -> impl Iterator<Item = Command> {
    (0..ACCOUNTS).map(|to| Command::Deposit { to, amount: 100 })
}

/// Returns the timed command with this sequence number, which counts from 0.
fn command(number: u64) -> Command {
    Command::Transfer { from: number % ACCOUNTS, to: (number + 1) % ACCOUNTS, amount: 1 }
}

/// Stops the benchmark if the state machine has refused a command, because a refusal skips most of the work.
fn check(reply: Reply) {
    reply.expect("the state machine refused a command");
}

fn measure_apply(criterion: &mut Criterion) {
    // A server makes these calls too.
    let mut state = Bank::default();
    state.begin_epoch(1);
    for version in (1..=Bank::VERSION).skip(1) {
        state.begin_version(version);
    }
    for command in preload() {
        check(state.apply(command));
    }

    let mut number = 0;
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(1));
    group.bench_function("alone", |bencher| {
        bencher.iter(|| {
            check(black_box(state.apply(black_box(command(number)))));
            number += 1;
            if number % COMMANDS_PER_MILLISECOND == 0 {
                black_box(state.time_until_deadline());
                state.advance_time(Duration::from_millis(1));
            }
        });
    });
    group.finish();
}

/// Starts three servers, and preloads their state.
fn start_cluster() -> (Client<Bank>, TestCluster<Bank>) {
    // A test cluster has small log segments, whose rollovers would distort the result.
    let cluster = TestCluster::start_with(3, Bank::default(), |builder| {
        builder.configure(|config| config.disk.segment_bytes = DiskOptions::default().segment_bytes)
    });
    let cluster = cluster.expect("the cluster starts");
    let client = cluster.client();
    let mut commands = preload().peekable();
    while commands.peek().is_some() {
        pipeline(&client, commands.by_ref().take(256));
    }
    (client, cluster)
}

fn measure_replicated(criterion: &mut Criterion) {
    // A filter may skip all these cases.
    let started = LazyCell::new(start_cluster);
    let mut first = 0;
    let mut group = criterion.benchmark_group("replicated");
    for count in [1, 16, 256] {
        group.throughput(Throughput::Elements(count));
        group.bench_function(BenchmarkId::from_parameter(count), |bencher| {
            let (client, _cluster) = &*started;
            bencher.iter(|| {
                pipeline(client, (first..first + count).map(command));
                first += count;
            });
        });
    }
    group.finish();
}

/// Sends the commands without waiting, and then checks all replies.
fn pipeline(client: &Client<Bank>, commands: impl Iterator<Item = Command>) {
    let in_flight: Vec<_> = commands.map(|command| client.call_async(command)).collect();
    for mut call in in_flight {
        check(call.wait(Duration::from_secs(10)).expect("a healthy cluster applies commands"));
    }
}

fn main() {
    let mut criterion = Criterion::default().sample_size(20).configure_from_args();
    measure_apply(&mut criterion);
    measure_replicated(&mut criterion);
    criterion.final_summary();
}
