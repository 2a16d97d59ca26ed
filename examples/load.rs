//! A load generator for the key-value store. Shows how server failures and data migration affect clients.

use std::{
    error::Error,
    panic::resume_unwind,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use quorate::client::CallError;

use crate::kv_store::{Command, Reply};

/// Client statistics collected since the last call to [`watch`](Self::watch).
#[derive(Default)]
pub struct Load {
    is_stopped: AtomicBool,
    requests: AtomicU64,
    slowest_ms: AtomicU64,
}

impl Load {
    /// Runs `scenario` while `clients` threads write to the store. Each thread calls `connect` to get a
    /// function that sends a command for a given key.
    ///
    /// # Errors
    /// Fails if the scenario or a command fails, or if a write is lost or applied twice.
    pub fn run<C: FnMut(&str, &Command) -> Result<Reply, CallError>>(
        clients: usize,
        connect: impl Fn() -> C + Sync,
        scenario: impl FnOnce(&Self) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        let load = Self::default();
        let load = &load;
        let connect = &connect;
        thread::scope(|scope| {
            let start = |number| scope.spawn(move || load.count(&format!("client {number}"), connect()));
            let clients: Vec<_> = (0..clients).map(start).collect();
            let result = scenario(load);
            load.is_stopped.store(true, Relaxed);
            for client in clients {
                client.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            }
            result
        })
    }

    /// Repeatedly increments the counter stored at `key`, using compare-and-swap.
    fn count(
        &self,
        key: &str,
        mut call: impl FnMut(&str, &Command) -> Result<Reply, CallError>,
    ) -> Result<(), String> {
        let mut old = None;
        for count in 1_u64.. {
            if self.is_stopped.load(Relaxed) {
                break;
            }
            let started = Instant::now();
            let value = count.to_string();
            let swap = Command::Swap { key: key.to_owned(), value: value.clone(), old: old.replace(value) };
            match call(key, &swap) {
                Ok(Reply::Done) => {}
                Ok(reply) => return Err(format!("unexpected reply to {swap:?}: {reply}")),
                Err(error) => return Err(format!("{swap:?} failed: {error}")),
            }
            let took = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
            self.requests.fetch_add(1, Relaxed);
            self.slowest_ms.fetch_max(took, Relaxed);
        }
        Ok(())
    }

    /// Lets the clients run for `seconds`, then prints their statistics.
    #[expect(clippy::print_stdout, reason = "the examples print their progress")]
    pub fn watch(&self, label: &str, seconds: u64) {
        thread::sleep(Duration::from_secs(seconds));
        let requests = self.requests.swap(0, Relaxed);
        let slowest = self.slowest_ms.swap(0, Relaxed);
        println!("{label}\n  {requests} commands. The slowest took {slowest} ms.");
    }
}
