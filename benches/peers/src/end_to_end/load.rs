//! What a client does to a store, and how long it took: the same for both stores.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rand::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64;
use tokio::{runtime::Handle, task::JoinSet, time::timeout};

use super::{client::Client, failure::LoadError};

/// How much longer than planned a load may take.
const TIMEOUT: Duration = Duration::from_secs(60);

const BATCH: usize = 64;

/// The keys and values of a store. All keys are written before anything is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Data {
    keys: u32,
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
    /// The same, from a thread for each request in flight.
    BlockingPut,
    /// Sets [`BATCH`] keys with one command. Each key counts as a request.
    BatchPut,
    /// Reads a key, linearizably.
    Read,
}

/// How long a load goes on.
#[derive(Clone, Copy, Debug)]
pub(super) enum Extent {
    /// Until every key was used once, in order.
    EachKey,
    /// For this time, with random keys.
    Time(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) operation: Operation,
    pub(super) data: Data,
    /// The number of requests that wait for their answers. Each answer is followed by a new request.
    pub(super) in_flight: usize,
    pub(super) extent: Extent,
    /// For the keys.
    pub(super) seed: u64,
}

/// What the tasks of a load share.
struct Keys {
    random: Pcg64,
    used: u32,
}

/// The result of a load.
pub(super) struct Measured {
    /// The time from the first request to the last answer.
    elapsed: Duration,
    /// How long each answer took, the shortest first.
    latencies: Vec<Duration>,
}

impl Load {
    pub(super) async fn run(&self, client: &Client) -> Result<Measured, LoadError> {
        let keys = Arc::new(Mutex::new(Keys { random: Pcg64::seed_from_u64(self.seed), used: 0 }));
        let (begin, mut latencies) = (Instant::now(), Vec::new());
        let mut tasks = JoinSet::new();
        for _ in (0..self.in_flight).step_by(if self.operation == Operation::BatchPut { BATCH } else { 1 }) {
            let task = self.repeat(client.clone(), Arc::clone(&keys), begin);
            if self.operation == Operation::BlockingPut {
                tasks.spawn_blocking(|| Handle::current().block_on(task));
            } else {
                tasks.spawn(task);
            }
        }
        let limit = if let Extent::Time(time) = self.extent { time + TIMEOUT } else { TIMEOUT };
        while let Some(ended) = timeout(limit, tasks.join_next()).await? {
            latencies.extend(ended.map_err(io::Error::from)??);
        }
        let elapsed = begin.elapsed();
        latencies.sort_unstable();
        Ok(Measured { elapsed, latencies })
    }

    /// Sends one request after another, until the load is over. Returns how long each took.
    async fn repeat(
        self,
        mut client: Client,
        keys: Arc<Mutex<Keys>>,
        begin: Instant,
    ) -> Result<Vec<Duration>, LoadError> {
        let mut latencies = Vec::new();
        while let Some(key) = self.next_key(&keys, begin) {
            let sent = Instant::now();
            match self.operation {
                Operation::Put => client.put(key, self.data.value()).await?,
                Operation::BlockingPut => client.put_blocking(key, self.data.value()).await?,
                Operation::BatchPut => {
                    let more = (1..BATCH).map_while(|_| self.next_key(&keys, begin));
                    let batch: Vec<_> = [key].into_iter().chain(more).collect();
                    let others = batch.len() - 1;
                    client.put_all(batch, &self.data.value()).await?;
                    latencies.resize(latencies.len() + others, sent.elapsed());
                }
                Operation::Read if client.read(key).await? == Some(self.data.value_bytes) => {}
                Operation::Read => return Err(LoadError::Unserved("a key has lost its value".to_owned())),
            }
            latencies.push(sent.elapsed());
        }
        Ok(latencies)
    }

    fn next_key(&self, keys: &Mutex<Keys>, begin: Instant) -> Option<String> {
        let (mut keys, count) = (keys.lock(), self.data.keys);
        let key = match self.extent {
            Extent::EachKey => (keys.used < count).then_some(keys.used)?,
            Extent::Time(time) => (begin.elapsed() < time).then(|| keys.random.random_range(0..count))?,
        };
        keys.used += 1;
        Some(format!("key-{key:08}"))
    }
}

impl Measured {
    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2⁵²")]
    pub(super) fn answers(&self) -> f64 {
        self.latencies.len() as f64
    }

    /// Returns the number of answers per second.
    pub(super) fn rate(&self) -> f64 {
        self.answers() / self.elapsed.as_secs_f64()
    }

    /// Returns the time within which this number of 1,000 requests were answered, in microseconds.
    pub(super) fn latency(&self, per_mille: usize) -> f64 {
        let last = self.latencies.len().saturating_sub(1);
        let at = (self.latencies.len() * per_mille / 1_000).min(last);
        self.latencies.get(at).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e6)
    }
}
