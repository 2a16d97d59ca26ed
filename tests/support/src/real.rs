//! Addresses and file descriptors for tests on the real operating system.

use std::{
    net::{Ipv4Addr, TcpListener},
    sync::atomic::{AtomicU8, Ordering},
};

#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Returns free addresses of the real machine, in the order of the node ids that initial members get.
///
/// On Linux, each call returns a different loopback address. Otherwise, a server of another test may have just used the
/// port, and its peers may still connect to it. A server that is called by the members of a cluster does not found
/// another cluster.
///
/// Also raises the limit on open files, for the servers that will listen at these addresses.
pub fn real_addresses<const N: usize>() -> [String; N] {
    static CALLS: AtomicU8 = AtomicU8::new(1);
    raise_descriptor_limit();
    let ip = if cfg!(target_os = "linux") {
        let [.., high, low] = std::process::id().to_be_bytes();
        Ipv4Addr::new(127, high | 0x80, low, CALLS.fetch_add(1, Ordering::Relaxed))
    } else {
        Ipv4Addr::LOCALHOST
    };
    let listeners = [(); N].map(|()| TcpListener::bind((ip, 0)).unwrap());
    let mut addresses = listeners.map(|listener| listener.local_addr().unwrap().to_string());
    addresses.sort();
    addresses
}

/// Returns a data directory name for the server at `address`. Windows forbids `:` in file names.
pub fn directory_name(address: &str) -> String {
    address.replace(':', "-")
}

/// Raises this process's soft limit on open files. Concurrent tests share that limit, and need more than the default of
/// 256 on macOS or 1,024 on Linux.
#[cfg(unix)]
pub fn raise_descriptor_limit() {
    // macOS rejects a higher soft limit, even if there is no hard limit.
    const WANTED: u64 = 10_240;
    let limit = getrlimit(Resource::Nofile);
    let raised = limit.maximum.unwrap_or(WANTED).min(WANTED);
    if limit.current.is_some_and(|current| current < raised) {
        // Most tests also pass with the current limit.
        let _raised = setrlimit(Resource::Nofile, Rlimit { current: Some(raised), ..limit });
    }
}

/// Does nothing: Windows has no such limit.
#[cfg(windows)]
pub fn raise_descriptor_limit() {}
