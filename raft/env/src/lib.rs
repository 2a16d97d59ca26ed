//! **This crate is internal to Quorate, and may change in every version.** It has what the other crates
//! share: logging, conditions, the ids of groups, and small tools.
//!
//! It is also the library's only access to the operating system: clocks, random numbers, threads, blocking,
//! sockets and files.
//!
//! The types here have the names and methods of those in `std`, `parking_lot` and `crossbeam_channel`. In
//! production, they call those directly. The simulator [installs](install) an [`Env`] on its thread, and the
//! same calls then go to a simulated operating system. So the rest of the library is the same code in both,
//! and passes no environment around.
//!
//! Simulated threads share one real thread, and take turns only where one of them blocks. Code outside this
//! crate must therefore never block in another way, for example in the initializer of a `OnceLock`. It also
//! must not depend on the order of a `HashMap` or on addresses, because a seed would no longer repeat a run.

#![allow(
    missing_docs,
    clippy::len_without_is_empty,
    clippy::new_without_default,
    clippy::should_implement_trait,
    reason = "this crate is internal, and all its items are public only for the other crates of Quorate"
)]

pub mod channel;
mod file_system;
pub mod fs;
mod interface;
mod local;
mod local_file_system;
pub mod net;
mod platform;
#[cfg(feature = "poller")]
mod poller;
#[cfg(feature = "signals")]
pub mod signals;
pub mod sync;
pub mod thread;
mod time;

// These use the modules above, like the other crates.
pub mod group;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod health;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod logging;
pub mod thread_role;
#[cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod util;

use std::{
    cell::Cell,
    hash::{BuildHasher as _, RandomState},
    io::{self, Read as _},
    sync::{Arc, OnceLock},
    time::Duration,
};

use quorate_consensus as consensus;

pub use self::{
    file_system::{
        File, FileSystem, LocalFileSystem, OpenMode, is_out_of_descriptors, sync_directories_above,
    },
    interface::{Descriptor, Env, Local, Network},
    local::{PerProcess, PerThread},
    time::{Instant, WAIT_MAX, monotonic_time, unix_millis},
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
pub fn simulated() -> Option<&'static dyn Env> {
    SIMULATED.get()
}

/// Returns a random number that another process is very unlikely to draw too.
#[must_use]
pub fn random_u64() -> u64 {
    match simulated() {
        Some(env) => env.random_u64(),
        // The standard library takes the keys of its hasher from the operating system. After a fork, the time
        // still differs.
        None => RandomState::new().hash_one(std::time::SystemTime::now()),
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

/// Returns a number that identifies the executable of this process, or a random one if that cannot be read.
/// The first call must come early, because an update replaces the file.
pub fn executable_id() -> u64 {
    static ID: OnceLock<u64> = OnceLock::new();
    // The beginning contains the id of the build, or at least the addresses of all sections.
    let read = || -> io::Result<u64> {
        let file = std::fs::File::open(std::env::current_exe()?)?;
        let mut beginning = Vec::new();
        (&file).take(64 << 10).read_to_end(&mut beginning)?;
        Ok(file.metadata()?.len().rotate_left(32) ^ u64::from(crc32fast::hash(&beginning)))
    };
    match simulated() {
        Some(_) => 0,
        None => *ID.get_or_init(|| read().unwrap_or_else(|_| random_u64())),
    }
}

/// Shows the simulator a node that is starting.
pub fn observe(group: u32, node: &mut consensus::RawNode) {
    if let Some(env) = simulated() {
        env.observe(group, node);
    }
}

/// Returns the limit of open file descriptors of this process (`ulimit -n`), or `None` if there is none.
pub fn max_descriptors() -> Option<u64> {
    match simulated() {
        Some(_) => None,
        None => platform::max_descriptors(),
    }
}

/// Returns the error that this platform reports when a process runs out of file descriptors.
pub fn out_of_descriptors_error() -> io::Error {
    io::Error::from_raw_os_error(platform::OUT_OF_DESCRIPTORS[0])
}

/// Returns the CPU time used by the calling OS thread, even in a simulation. Windows uses elapsed time instead.
pub fn thread_cpu_time() -> Duration {
    platform::thread_cpu_time()
}
