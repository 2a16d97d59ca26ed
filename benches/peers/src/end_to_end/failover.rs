//! Measures how long writes are unavailable after the leader receives a signal.
//!
//! One client writes values sequentially. Quorate's client uses its default settings, and no call may fail.
//! etcd's client talks to a follower and retries every 100 ms, because it would otherwise wait seconds for a
//! put that the old leader dropped. Unlike Quorate's client, it may therefore write a value twice.

use std::{
    io, thread,
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64;
use rustix::process::{self, Pid, kill_process};
use tokio::time::{sleep_until, timeout, timeout_at};

use super::{
    client::Client,
    cluster::{Cluster, SERVERS},
    failure::{EndToEndError, LoadError},
    load::Data,
};

/// The minimum time that the client writes before the signal. It writes for twice as long afterward.
const CALM: Duration = Duration::from_millis(500);

/// How long after the signal the old leader may still respond. A gap that starts later has another cause.
const SIGNAL_WINDOW: Duration = Duration::from_millis(50);

/// Election timeouts are random, so fewer rounds than this would only show noise.
pub(super) const ROUNDS_MIN: usize = 10;

/// The etcd client's retry interval.
const RETRY: Duration = Duration::from_millis(100);

/// The timeout for a put, including retries.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(super) enum Signal {
    Kill,
    Term,
    Stop,
}

/// Signals the leader and returns the resulting gap between writes. Then restarts that server.
pub(super) fn gap_at_signal(
    cluster: &mut Cluster,
    signal: Signal,
    seed: u64,
) -> Result<Duration, EndToEndError> {
    let leader = cluster.wait_for_leader()?.server;
    let process = Pid::from_child(&cluster.processes[leader]);
    let signal = match signal {
        Signal::Kill => process::Signal::KILL,
        Signal::Term => process::Signal::TERM,
        Signal::Stop => process::Signal::STOP,
    };
    // Signal from another thread, at a random point relative to the writes and the servers' timers.
    let delay = CALM.mul_f64(Pcg64::seed_from_u64(seed).random_range(1.0..2.0));
    let send = move || {
        thread::sleep(delay);
        kill_process(process, signal).map(|()| Instant::now()).map_err(io::Error::from)
    };
    let measure = || {
        let mut client = cluster.store.client(&cluster.runtime, (leader + 1) % SERVERS)?;
        cluster.runtime.block_on(write_until_calm(&mut client, thread::spawn(send)))
    };
    let gap = measure().map_err(|error| cluster.failed(error))?;
    cluster.restart(leader)?;
    Ok(gap)
}

async fn write_until_calm(
    client: &mut Client,
    signal: thread::JoinHandle<io::Result<Instant>>,
) -> Result<Duration, LoadError> {
    let mut times = vec![Instant::now()];
    while !signal.is_finished() {
        times.push(write(client).await?);
    }
    let sent = signal.join().map_err(|_| io::Error::other("a thread has panicked"))??;
    // The old leader may still respond briefly, so wait for many writes well after the signal.
    while times.iter().rev().take_while(|time| **time > sent + 2 * CALM).nth(100).is_none() {
        times.push(write(client).await?);
    }
    let at_signal = times.windows(2).filter(|pair| pair[1] > sent && pair[0] < sent + SIGNAL_WINDOW);
    Ok(at_signal.map(|pair| pair[1] - pair[0]).max().unwrap_or_default())
}

/// Writes a value, and returns when that was acknowledged.
async fn write(client: &mut Client) -> Result<Instant, LoadError> {
    let retries = matches!(client, Client::Etcd(_));
    let attempts = async {
        loop {
            let (put, next) = (client.put("key".to_owned(), Data::SMALL.value()), Instant::now() + RETRY);
            if !retries {
                return put.await;
            }
            match timeout_at(next.into(), put).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) | Err(_) => sleep_until(next.into()).await,
            }
        }
    };
    timeout(TIMEOUT, attempts).await??;
    Ok(Instant::now())
}
