//! Load generation and latency measurement, shared by all stores.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64;
use tokio::{runtime::Handle, task::JoinSet, time::timeout};

use super::{client::Client, failure::LoadError};

/// How far a load run may exceed its expected duration.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The expected time per request for [`Extent::Count`].
const TIME_PER_REQUEST: Duration = Duration::from_millis(1);

const BATCH: usize = 64;

/// The keys and values of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Data {
    pub(super) keys: u32,
    pub(super) value_bytes: usize,
}

impl Data {
    pub(super) const SMALL: Self = Self { keys: 10_000, value_bytes: 256 };
    pub(super) const LARGE: Self = Self { keys: 500, value_bytes: 64 << 10 };

    pub(super) fn value(self) -> String {
        "v".repeat(self.value_bytes)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Operation {
    /// Sets a key.
    Put,
    /// Like `Put`, but with one thread per in-flight request.
    BlockingPut,
    /// Sets [`BATCH`] keys with one command. Each key counts as a request.
    BatchPut,
    /// Reads a key, linearizably.
    Read,
}

/// The length of a load run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Extent {
    /// A fixed number of requests, which use every key once in order, and then random keys.
    Count(u32),
    /// A fixed duration, with random keys.
    Time(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) operation: Operation,
    pub(super) data: Data,
    /// The number of clients. Each has its own connection.
    pub(super) clients: usize,
    /// The number of in-flight requests per client. Each response triggers a new request.
    pub(super) in_flight: usize,
    pub(super) extent: Extent,
    /// The seed for choosing keys.
    pub(super) seed: u64,
}

/// State shared by a load's tasks.
struct Progress {
    random: Pcg64,
    used: u32,
    last_answer: Instant,
    longest_gap: Duration,
}

/// The result of a load.
pub(super) struct Measured {
    /// The time from the first request to the last response.
    elapsed: Duration,
    /// Request latencies, in ascending order.
    latencies: Vec<Duration>,
    /// The longest interval without a response.
    pub(super) longest_gap: Duration,
}

impl Load {
    pub(super) async fn run(&self, clients: &[Client]) -> Result<Measured, LoadError> {
        let begin = Instant::now();
        let progress = Arc::new(Mutex::new(Progress {
            random: Pcg64::seed_from_u64(self.seed),
            used: 0,
            last_answer: begin,
            longest_gap: Duration::ZERO,
        }));
        let mut latencies = Vec::new();
        let mut tasks = JoinSet::new();
        let requests_per_task = if self.operation == Operation::BatchPut { BATCH } else { 1 };
        let task_count = clients.len() * self.in_flight.div_ceil(requests_per_task);
        for client in clients.iter().cycle().take(task_count) {
            let task = self.repeat(client.clone(), Arc::clone(&progress), begin);
            if self.operation == Operation::BlockingPut {
                tasks.spawn_blocking(|| Handle::current().block_on(task));
            } else {
                tasks.spawn(task);
            }
        }
        let planned = match self.extent {
            Extent::Count(count) => count * TIME_PER_REQUEST,
            Extent::Time(time) => time,
        };
        while let Some(ended) = timeout(planned + TIMEOUT, tasks.join_next()).await? {
            latencies.extend(ended.map_err(io::Error::from)??);
        }
        let elapsed = begin.elapsed();
        latencies.sort_unstable();
        Ok(Measured { elapsed, latencies, longest_gap: progress.lock().longest_gap })
    }

    /// Sends requests sequentially until the load run ends. Returns their latencies.
    async fn repeat(
        self,
        mut client: Client,
        progress: Arc<Mutex<Progress>>,
        begin: Instant,
    ) -> Result<Vec<Duration>, LoadError> {
        let mut latencies = Vec::new();
        while let Some(key) = self.next_key(&progress, begin) {
            let sent = Instant::now();
            match self.operation {
                Operation::Put => client.put(key, self.data.value()).await?,
                Operation::BlockingPut => client.put_blocking(key, self.data.value()).await?,
                Operation::BatchPut => {
                    let more = (1..BATCH).map_while(|_| self.next_key(&progress, begin));
                    let batch: Vec<_> = [key].into_iter().chain(more).collect();
                    let others = batch.len() - 1;
                    client.put_all(batch, &self.data.value()).await?;
                    latencies.resize(latencies.len() + others, sent.elapsed());
                }
                Operation::Read if client.read(key).await? == Some(self.data.value_bytes) => {}
                Operation::Read => return Err(LoadError::Unserved("a key has lost its value".to_owned())),
            }
            latencies.push(sent.elapsed());
            progress.lock().record_answer();
        }
        Ok(latencies)
    }

    fn next_key(&self, progress: &Mutex<Progress>, begin: Instant) -> Option<String> {
        let mut progress = progress.lock();
        let key = match self.extent {
            Extent::Count(count) if progress.used == count => return None,
            Extent::Time(time) if begin.elapsed() >= time => return None,
            Extent::Count(_) if progress.used < self.data.keys => progress.used,
            Extent::Count(_) | Extent::Time(_) => progress.random.random_range(0..self.data.keys),
        };
        progress.used += 1;
        Some(format!("key-{key:08}"))
    }
}

impl Progress {
    fn record_answer(&mut self) {
        let now = Instant::now();
        self.longest_gap = self.longest_gap.max(now - self.last_answer);
        self.last_answer = now;
    }
}

impl Measured {
    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2⁵²")]
    pub(super) fn answers(&self) -> f64 {
        self.latencies.len() as f64
    }

    /// Returns the number of responses per second.
    pub(super) fn rate(&self) -> f64 {
        self.answers() / self.elapsed.as_secs_f64()
    }

    /// Returns the latency at the given per-mille rank, in microseconds.
    pub(super) fn latency(&self, per_mille: usize) -> f64 {
        let last = self.latencies.len().saturating_sub(1);
        let at = (self.latencies.len() * per_mille / 1_000).min(last);
        self.latencies.get(at).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e6)
    }
}
