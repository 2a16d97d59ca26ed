//! Clients that continuously use a key-value store, to show how they are affected when a server fails or data
//! move.

use std::{
    error::Error,
    panic::resume_unwind,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use quorate::client::CallError;

use crate::kv_store::{Command, Reply};

/// The results of the clients since [`watch`](Self::watch) last printed them.
#[derive(Default)]
pub struct Load {
    is_over: AtomicBool,
    requests: AtomicU64,
    slowest_ms: AtomicU64,
}

impl Load {
    /// Runs `scenes` while clients use the store, each in its own thread. `connect` returns a function with
    /// which a client sends a command for a key.
    ///
    /// # Errors
    /// If a scene or a command fails, or if a write is lost or takes effect twice.
    pub fn run<C: FnMut(&str, &Command) -> Result<Reply, CallError>>(
        clients: usize,
        connect: impl Fn() -> C + Sync,
        scenes: impl FnOnce(&Self) -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        let load = Self::default();
        let load = &load;
        let connect = &connect;
        thread::scope(|scope| {
            let start = |number| scope.spawn(move || load.count(&format!("client {number}"), connect()));
            let clients: Vec<_> = (0..clients).map(start).collect();
            let played = scenes(load);
            load.is_over.store(true, Relaxed);
            for client in clients {
                client.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            }
            played
        })
    }

    /// Increments the number in a key with compare-and-set.
    fn count(
        &self,
        key: &str,
        mut call: impl FnMut(&str, &Command) -> Result<Reply, CallError>,
    ) -> Result<(), String> {
        let mut old = None;
        for count in 1_u64.. {
            if self.is_over.load(Relaxed) {
                break;
            }
            let begin = Instant::now();
            let value = count.to_string();
            let swap = Command::Swap { key: key.to_owned(), value: value.clone(), old: old.replace(value) };
            match call(key, &swap) {
                Ok(Reply::Done) => {}
                Ok(reply) => return Err(format!("{swap:?} was answered: {reply}")),
                Err(error) => return Err(format!("{swap:?} has failed: {error}")),
            }
            let took = u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
            self.requests.fetch_add(1, Relaxed);
            self.slowest_ms.fetch_max(took, Relaxed);
        }
        Ok(())
    }

    /// Lets the clients work for this number of seconds, and prints their results.
    #[expect(clippy::print_stdout, reason = "examples are there to be watched")]
    pub fn watch(&self, scene: &str, seconds: u64) {
        thread::sleep(Duration::from_secs(seconds));
        let requests = self.requests.swap(0, Relaxed);
        let slowest = self.slowest_ms.swap(0, Relaxed);
        println!("{scene}\n  {requests} commands. The slowest took {slowest} ms.");
    }
}
