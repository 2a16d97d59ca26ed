//! Compares a consumer of `quorate-events` with a watch on all of etcd's keys. The clusters and the puts are those of
//! [the end-to-end comparison](super), and each consumer has its own connection to the leader.
//!
//! - `catch_up` reads a backlog in which each put is one event, and one revision of etcd. Both stores keep the backlog
//!   for the next round: etcd is not compacted, and our log has a second consumer that never reads.
//! - `delay` sends a put at a fixed interval, and measures from sending it until the consumer has its event. Neither
//!   store reveals the moment of the commit, so a note also gives the time from the put's reply to the event.

mod backlog;
mod store;

use std::{
    fmt, io,
    path::Path,
    time::{Duration, Instant},
};

use quorate_events::{Consumer, EventCommand, Position};
use tokio::time::{sleep, timeout};

pub use self::backlog::EventBacklog;
pub(super) use self::store::EventStore;
use self::store::{Command, EVENTS, Put};
use super::{
    client::Client,
    cluster::Cluster,
    etcd::{self, Etcd},
    etcd_api,
    failure::{EndToEndError, LoadError},
    interleave,
    load::{Data, Extent, Load, Operation},
    quorate::{Quorate, StoreKind},
};
use crate::{
    Failure, Options,
    report::{Better, Comparison, Row, Spread},
};

/// How long a consumer waits for an event before the run fails.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How long a store gets puts in a round of `delay`.
const TURN: Duration = Duration::from_secs(4);

#[derive(Clone, Copy)]
enum Case {
    CatchUp { events: u32 },
    Delay { interval: Duration },
}

/// The delays of one round, in microseconds.
struct Delays {
    after_request: Vec<f64>,
    after_reply: Vec<f64>,
}

/// A consumer of either store.
enum Watcher {
    Quorate(Box<Consumer<quorate::Group<EventStore>, EventStore, Put>>),
    Etcd(Box<etcd_api::Watch>),
}

/// Measures how fast a consumer catches up, and how soon it learns of a put.
///
/// # Errors
/// Fails if etcd is not installed, no case is selected, or a consumer misses an event.
pub fn compare(options: &Options) -> Result<Comparison, Failure> {
    let catch_ups = [20_000, 500_000].map(|events| Case::CatchUp { events });
    let delays = [20, 2].map(|millis| Case::Delay { interval: Duration::from_millis(millis) });
    let cases = options.select(catch_ups.into_iter().chain(delays))?;
    let (program, version) = etcd::find()?;
    let mut comparison =
        Comparison { name: "events", peer: format!("etcd {version}"), rows: Vec::new(), notes: Vec::new() };
    for case in cases {
        let etcd =
            Cluster::start(&options.directory, |directory| Etcd::new(&program, directory, Duration::ZERO))?;
        let mut clusters = [start_quorate(&options.directory, |_| {})?, etcd];
        let row = |what, unit, better, [ours, theirs]: [Vec<f64>; 2]| Row {
            case: format!("{case}{what}"),
            unit,
            better,
            ours,
            theirs,
        };
        match case {
            Case::CatchUp { events } => {
                for cluster in &mut clusters {
                    cluster.measure(&puts(Data::SMALL, events))?;
                }
                let rates =
                    interleave(&mut clusters, options.rounds, |cluster, _| catch_up(cluster, events))?;
                comparison.rows.push(row("", "1/s", Better::Higher, rates));
            }
            Case::Delay { interval } => {
                let puts: u32 = (options.turn(TURN).as_millis() / interval.as_millis()).max(1).try_into()?;
                let rounds = interleave(&mut clusters, options.rounds, |cluster, round| {
                    measure_delays(cluster, interval, puts, (round - 1) * u64::from(puts + 1))
                })?;
                let of = |figure: &dyn Fn(&Delays) -> f64| {
                    rounds.each_ref().map(|rounds| rounds.iter().map(figure).collect::<Vec<_>>())
                };
                for (what, percent) in [(" p50", 50), (" p99", 99)] {
                    let figures = of(&|delays| percentile(&delays.after_request, percent));
                    comparison.rows.push(row(what, "µs", Better::Lower, figures));
                }
                let after_reply = of(&|delays| percentile(&delays.after_reply, 50));
                let [ours, theirs] = after_reply.map(|medians| Spread::of(&medians).median);
                comparison.notes.push(format!(
                    "{case}: p50 after the reply: ours {ours:.0} µs, the peer's {theirs:.0} µs"
                ));
            }
        }
    }
    comparison.notes.push("interval: between two puts, in ms".to_owned());
    Ok(comparison)
}

/// Starts servers whose log keeps every event. Calls `inspect` with their configuration.
fn start_quorate(parent: &Path, inspect: impl FnOnce(&Quorate)) -> Result<Cluster, EndToEndError> {
    let cluster = Cluster::start(parent, |directory| {
        let mut servers = Quorate::new(directory, Duration::ZERO)?;
        servers.kind = StoreKind::Events;
        inspect(&servers);
        Ok(servers)
    })?;
    let register = Command::Events(EventCommand::register(backlog::KEEPER));
    group_of(&connect(&cluster)?)?.call(register).map_err(|error| cluster.failed(error.into()))?;
    Ok(cluster)
}

fn connect(cluster: &Cluster) -> Result<Client, EndToEndError> {
    let leader = cluster.wait_for_leader()?;
    cluster.store.client(&cluster.runtime, leader.server).map_err(|error| cluster.failed(error))
}

/// Returns a handle with the types of the event store, on the connections of one of our clients.
fn group_of(client: &Client) -> io::Result<quorate::Group<EventStore>> {
    let Client::Quorate(_, client) = client else { return Err(io::ErrorKind::Unsupported.into()) };
    Ok(client.group("main").with_timeout(TIMEOUT))
}

const fn puts(data: Data, count: u32) -> Load {
    Load {
        operation: Operation::Put,
        data,
        clients: 1,
        in_flight: 1_024,
        extent: Extent::Count(count),
        seed: 1,
    }
}

/// Reads the first `events` events, and returns their rate.
fn catch_up(cluster: &Cluster, events: u32) -> Result<f64, EndToEndError> {
    let client = connect(cluster)?;
    let begin = Instant::now();
    let arrivals = cluster.runtime.block_on(async { Watcher::start(client, 0).await?.receive(events).await });
    arrivals.map_err(|error| cluster.failed(error))?;
    Ok(f64::from(events) / begin.elapsed().as_secs_f64())
}

/// Sends one put as a warm-up, and `count` more, to a store that has had `earlier` ones.
fn measure_delays(
    cluster: &Cluster,
    interval: Duration,
    count: u32,
    earlier: u64,
) -> Result<Delays, EndToEndError> {
    let mut writer = connect(cluster)?;
    let reader = connect(cluster)?;
    let measure = async {
        let mut watcher = Watcher::start(reader, earlier).await?;
        let receiving = tokio::spawn(async move { watcher.receive(count + 1).await });
        // Connects both clients, and gives etcd time to move the watch among those that are up to date.
        writer.put("first".to_owned(), Data::SMALL.value()).await?;
        sleep(Duration::from_millis(300)).await;
        let begin = Instant::now();
        let mut times = Vec::new();
        for number in 0..count {
            sleep((begin + interval * number).saturating_duration_since(Instant::now())).await;
            let sent = Instant::now();
            writer.put(format!("key-{number}"), Data::SMALL.value()).await?;
            times.push((sent, Instant::now()));
        }
        let arrivals = receiving.await.map_err(io::Error::from)??;
        let micros = |time: Instant| (time - begin).as_secs_f64() * 1e6;
        let delays = times.iter().zip(arrivals.into_iter().skip(1)).map(|((sent, replied), arrived)| {
            (micros(arrived) - micros(*sent), micros(arrived) - micros(*replied))
        });
        let (after_request, after_reply) = delays.unzip();
        Ok(Delays { after_request, after_reply })
    };
    cluster.runtime.block_on(measure).map_err(|error| cluster.failed(error))
}

fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() - 1) * percent / 100]
}

impl Watcher {
    /// Starts after the first `skipped` puts, which must be none or all.
    async fn start(client: Client, skipped: u64) -> Result<Self, LoadError> {
        if let Client::Etcd(mut client) = client {
            // A new cluster is at revision 1.
            return Ok(Self::Etcd(Box::new(client.watch_all(skipped + 2).await?)));
        }
        let group = group_of(&client)?;
        let position = if skipped == 0 { Position::START } else { backlog::page_after(&group, None)?.1 };
        Ok(Self::Quorate(Box::new(EVENTS.consumer(&group, "watcher", position))))
    }

    /// Receives `count` events, and returns when each has arrived.
    async fn receive(&mut self, count: u32) -> Result<Vec<Instant>, LoadError> {
        let mut arrivals = Vec::new();
        while arrivals.len() < count as usize {
            let sizes: Vec<_> = match self {
                Self::Quorate(consumer) => {
                    let events = consumer.poll_async(TIMEOUT, sleep).await?;
                    events.iter().map(|(_, put)| put.value.len()).collect()
                }
                Self::Etcd(watch) => timeout(TIMEOUT, watch.next()).await??.iter().map(Vec::len).collect(),
            };
            if sizes.is_empty() || sizes.iter().any(|size| *size != Data::SMALL.value_bytes) {
                return Err(LoadError::Unserved(format!(
                    "no valid event after the first {}",
                    arrivals.len()
                )));
            }
            arrivals.resize(arrivals.len() + sizes.len(), Instant::now());
        }
        Ok(arrivals)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CatchUp { events } => write!(f, "catch_up events={events}"),
            Self::Delay { interval } => write!(f, "delay interval={}", interval.as_millis()),
        }
    }
}
