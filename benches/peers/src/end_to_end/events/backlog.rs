//! `cargo compare event-backlog`: measures what a large backlog and a large state cost the writers of a cluster.

use std::{
    io::{self, Write as _},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::Group;
use quorate_events::{EventCommand, Position};

use super::{
    super::{failure::LoadError, load::Data, million_keys::peak_mebibytes},
    TIMEOUT, connect, group_of, puts, start_quorate,
    store::{Answer, Command, EVENTS, EventStore, Put, Query},
};
use crate::{Failure, machine};

/// A consumer that never reads.
pub(super) const KEEPER: &str = "keeper";

type Phase<'a> = &'a dyn Fn() -> Result<(), Failure>;

/// Writes keys while no consumer reads, then reads their events, loads the state, and frees the backlog.
#[derive(Args)]
pub struct EventBacklog {
    /// The number of keys, and of events. Each value has 32 bytes.
    #[arg(long, default_value_t = 500_000, value_parser = clap::value_parser!(u32).range(1..))]
    events: u32,
}

impl EventBacklog {
    /// Runs the workload, and prints its results.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub fn run(&self) -> Result<(), Failure> {
        let mut out = io::stdout();
        let mut admin = None;
        let mut cluster = start_quorate(&machine::directory()?, |servers| admin = Some(servers.admin()))?;
        let admin = admin.ok_or("the servers have not started")?.with_timeout(10 * TIMEOUT);
        let cost = cluster.measure(&puts(Data { keys: self.events, value_bytes: 32 }, self.events))?;
        let rate = cost.measured.rate();
        let gap = cost.measured.longest_gap.as_millis();
        writeln!(out, "write: {rate:.0} puts/s, {} elections, longest stall {gap} ms", cost.elections)?;

        let group = group_of(&connect(&cluster)?)?;
        let writer = group_of(&connect(&cluster)?)?;
        let events = u64::from(self.events);
        let phases: [(&str, Phase<'_>); 4] = [
            ("snapshot", &|| Ok(admin.compact().map(drop)?)),
            ("catch up", &|| catch_up(&group, events)),
            ("load", &|| load(&group, events)),
            ("free", &|| Ok(group.call(Command::Events(EventCommand::remove(KEEPER))).map(drop)?)),
        ];
        for (name, phase) in phases {
            let (time, stall) = beside_a_writer(&writer, phase)?;
            writeln!(out, "{name}: {:.2} s, slowest put {} ms", time.as_secs_f64(), stall.as_millis())?;
        }
        Ok(writeln!(out, "peak memory of a server: {} MiB", peak_mebibytes(&cluster)?)?)
    }
}

/// Runs `phase` while another thread sends one put at a time. Returns its duration, and that of the slowest put.
fn beside_a_writer(writer: &Group<EventStore>, phase: Phase<'_>) -> Result<(Duration, Duration), Failure> {
    let is_over = AtomicBool::new(false);
    let write = || -> Result<Duration, LoadError> {
        let mut slowest = Duration::ZERO;
        while !is_over.load(Ordering::Relaxed) {
            let begin = Instant::now();
            writer.call(Command::Put { key: "other".into(), value: "".into() })?;
            slowest = slowest.max(begin.elapsed());
        }
        Ok(slowest)
    };
    thread::scope(|scope| {
        let writing = scope.spawn(write);
        let begin = Instant::now();
        let result = phase();
        let time = begin.elapsed();
        is_over.store(true, Ordering::Relaxed);
        result?;
        Ok((time, writing.join().map_err(|_| "the writer panicked")??))
    })
}

fn catch_up(group: &Group<EventStore>, events: u64) -> Result<(), Failure> {
    let mut consumer = EVENTS.consumer(group, "reader", Position::START);
    while consumer.position().number < events {
        consumer.poll(TIMEOUT)?;
    }
    Ok(())
}

fn load(group: &Group<EventStore>, keys: u64) -> Result<(), Failure> {
    let mut load = EVENTS.load(group, "reader")?;
    let mut loaded = 0;
    while load.position().is_none() {
        let (rows, position) = page_after(group, load.last_key().cloned())?;
        let _replay = load.add_page(position, rows.last().map(|row| Arc::clone(&row.key)))?;
        loaded += rows.len() as u64;
    }
    if loaded < keys { Err(format!("only {loaded} keys were loaded").into()) } else { Ok(()) }
}

pub(super) fn page_after(
    group: &Group<EventStore>,
    after: Option<Arc<str>>,
) -> Result<(Vec<Put>, Position), LoadError> {
    match group.query(Query::Values { after })? {
        Answer::Values { rows, position } => Ok((rows, position)),
        Answer::Events(_) => Err(LoadError::Unserved("events instead of values".to_owned())),
    }
}
