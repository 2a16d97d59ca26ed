//! **This crate is internal to Quorate and may change in any release.** It contains code shared by the other
//! crates: logging, health conditions, group IDs and small utilities.
//!
//! The library accesses the operating system only through this crate: clocks, random numbers, threads,
//! blocking, sockets and files.
//!
//! The types here mirror their counterparts in `std`, `parking_lot` and `crossbeam_channel`, and delegate to
//! them in production. The simulator [installs](install) an [`Env`] on its thread, which redirects the same
//! calls to a simulated operating system. The rest of the library therefore runs the same code in both cases,
//! without passing an environment around.
//!
//! Simulated threads share one OS thread and switch only when one of them blocks. Code outside this crate
//! must therefore never block by other means, for example in a `OnceLock` initializer. It also must not
//! depend on `HashMap` iteration order or on memory addresses, or runs would not be reproducible from a seed.

#![allow(
    missing_docs,
    clippy::len_without_is_empty,
    clippy::new_without_default,
    clippy::should_implement_trait,
    reason = "this crate is internal; its items are public only for the other Quorate crates"
)]

pub mod channel;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod channel_tests;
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
#[cfg(feature = "socket-owner")]
pub mod socket_owner;
pub mod sync;
pub mod thread;
mod time;

// Like the other crates, these modules access the OS only through the modules above.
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

/// Redirects all calls on this OS thread to `env`, or back to the real operating system if it is `None`.
pub fn install(env: Option<&'static dyn Env>) {
    SIMULATED.set(env);
}

/// Returns the simulated operating system, or `None` in production.
#[inline]
pub fn simulated() -> Option<&'static dyn Env> {
    SIMULATED.get()
}

/// Returns a random number that is very unlikely to collide with another process's.
#[must_use]
pub fn random_u64() -> u64 {
    match simulated() {
        Some(env) => env.random_u64(),
        // `RandomState` is seeded by the OS. Hashing the time keeps results distinct after a fork.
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

/// Returns a fingerprint of this process's executable, or a random number if it cannot be read. Call this
/// early, before an upgrade can replace the file.
pub fn executable_id() -> u64 {
    static ID: OnceLock<u64> = OnceLock::new();
    // The start of the file contains the build ID, or at least the addresses of all sections.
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

/// Notifies the simulator that a node is starting.
pub fn observe(group: u32, node: &mut consensus::RawNode) {
    if let Some(env) = simulated() {
        env.observe(group, node);
    }
}

/// Returns this process's file descriptor limit (`ulimit -n`), or `None` if it is unlimited.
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
