//! The library's only access to the operating system: clocks, random numbers, threads, blocking, sockets and files.
//!
//! The types here have the names and methods of those in `std`, `parking_lot` and `crossbeam_channel`. In production,
//! they call those directly. The simulator [installs](install) an [`Env`] on its thread, and the same calls then go to
//! a simulated operating system. So the rest of the library is the same code in both, and passes no environment around.
//!
//! Simulated threads share one real thread, and take turns only where one of them blocks. Code outside this module must
//! therefore never block in another way, for example in the initializer of a `OnceLock`. It also must not depend on the
//! order of a `HashMap` or on addresses, because a seed would no longer repeat a run.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is the one module that calls the operating system"
)]

pub mod channel;

mod file_system;
pub mod fs;
mod interface;
mod local;
pub mod net;
mod poller;
mod signals;
pub mod sync;
pub mod thread;
mod time;

use std::{
    cell::Cell,
    hash::{BuildHasher as _, RandomState},
    io::{self, Read as _},
    sync::{Arc, OnceLock},
};

use rand::{TryRngCore as _, rngs::OsRng};

pub(crate) use self::{
    file_system::is_out_of_descriptors,
    file_system::sync_directories_above,
    local::{PerProcess, PerThread, per_thread},
    signals::Signals,
};
pub use self::{
    file_system::{File, FileSystem, LocalFileSystem, OpenMode},
    interface::{Descriptor, Env, Local, Network},
    time::{Instant, unix_millis},
};

thread_local! {
    static SIMULATED: Cell<Option<&'static dyn Env>> = const { Cell::new(None) };
}

/// Sends all calls of this real thread to `env`, or to the real operating system again if it is `None`.
pub fn install(env: Option<&'static dyn Env>) {
    SIMULATED.set(env);
}

/// Returns the simulated operating system, or `None` in production.
#[inline]
fn simulated() -> Option<&'static dyn Env> {
    SIMULATED.get()
}

/// Returns a random number that another process is very unlikely to draw too.
#[must_use]
pub fn random_u64() -> u64 {
    match simulated() {
        Some(env) => env.random_u64(),
        // The standard library has more sources for the keys of its hasher, and the time differs between processes.
        None => {
            OsRng.try_next_u64().unwrap_or_else(|_| RandomState::new().hash_one(std::time::SystemTime::now()))
        }
    }
}

/// Returns the default file system of this process.
#[must_use]
pub fn file_system() -> Arc<dyn FileSystem> {
    match simulated() {
        Some(env) => env.file_system(),
        None => Arc::new(LocalFileSystem),
    }
}

/// Returns a number that identifies the executable of this process, or a random one if that cannot be read. The first call
/// must come early, because an update replaces the file.
pub(crate) fn executable_id() -> u64 {
    static ID: OnceLock<u64> = OnceLock::new();
    // The beginning contains the id of the build, or at least the addresses of all sections.
    let read = || -> io::Result<u64> {
        let (file, mut beginning) = (std::fs::File::open(std::env::current_exe()?)?, Vec::new());
        (&file).take(64 << 10).read_to_end(&mut beginning)?;
        Ok(file.metadata()?.len().rotate_left(32) ^ u64::from(crc32fast::hash(&beginning)))
    };
    match simulated() {
        Some(_) => 0,
        None => *ID.get_or_init(|| read().unwrap_or_else(|_| random_u64())),
    }
}

/// Shows the simulator a node that is starting.
pub(crate) fn observe(group: u32, node: &mut crate::consensus::RawNode) {
    if let Some(env) = simulated() {
        env.observe(group, node);
    }
}

/// Returns the limit of open file descriptors of this process (`ulimit -n`), or `None` if there is none.
pub(crate) fn max_descriptors() -> Option<u64> {
    match simulated() {
        Some(_) => None,
        None => rustix::process::getrlimit(rustix::process::Resource::Nofile).current,
    }
}
