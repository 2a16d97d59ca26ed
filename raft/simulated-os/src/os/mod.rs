//! A simulated operating system that runs the real `Server` and its clients
//! deterministically.
//!
//! It provides [machines](Machine) with clocks and disks, [processes](Process), threads and TCP. All threads
//! are coroutines on the OS thread that calls [`run`]. Each runs until it blocks, and the seed determines
//! which one runs next. When all are blocked, time jumps to the next timer. A test is ordinary blocking code:
//!
//! ```
//! # extern crate quorate_simulated_os as quorate_simulator;
//! use std::{io::Read, time::Duration};
//! use quorate_simulator::os::{self, Config, net::{TcpListener, TcpStream}};
//!
//! let outcome = os::run(Config::new(1), |os| {
//!     let server = os.add_machine("server", [10, 0, 0, 1].into()).start_process("listener");
//!     let _listener = server.spawn("main", || TcpListener::bind("10.0.0.1:80")).join();
//!     let mut stream = TcpStream::connect_timeout(&([10, 0, 0, 1], 80).into(), Duration::from_secs(1))?;
//!     os::sleep(Duration::from_secs(600)); // takes no real time
//!     server.kill();
//!     stream.read(&mut [0])
//! });
//! assert!(matches!(outcome.result, Ok(Ok(0))), "killing the process closes the connection");
//! ```
//!
//! Code in a simulation has to follow three rules:
//!
//! - Use this module's clock, threads, channels and sockets instead of the ones in `std`. Do not depend on
//!   `HashMap` iteration order.
//! - Do not block while holding a lock, unless the lock is from [`sync`].
//! - Use a server or client only within the process that created it, and do not return it from [`run`]. The
//!   simulator attributes each system call to the calling thread's process.

mod calls;
mod clock;
mod event_queue;
mod exit;
mod failure;
mod files;
mod handles;
#[doc(hidden)]
pub mod heap;
mod kernel;
mod scheduler;
mod sockets;
mod tcp;
mod threads;

use std::time::Duration;

pub use quorate_env::{Instant, channel, file_system, fs, net, sync, thread::sleep};

pub use self::{
    failure::Failure,
    handles::{Machine, Os, Process, Task, spawn},
    tcp::Link,
};
use crate::panics;

/// The settings of one [`run`].
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Determines the thread schedule, all delays, and the random numbers that simulated programs get.
    pub seed: u64,
    /// The simulated time after which the run fails. The default is one hour.
    pub time_limit: Duration,
    /// Whether to fill [`Outcome::trace`]. This does not change the run. The default is false.
    pub keep_trace: bool,
}

impl Config {
    /// Returns the default settings for `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { seed, time_limit: Duration::from_secs(3600), keep_trace: false }
    }
}

/// The result of a [`run`].
#[derive(Debug)]
pub struct Outcome<T> {
    /// The main thread's return value, or the failure that aborted the run.
    pub result: Result<T, Failure>,
    /// The simulated time that has passed.
    pub elapsed: Duration,
    /// A hash of the thread schedule and the sizes of all network writes. Identical runs have the same
    /// digest.
    pub digest: u64,
    /// The threads whose destructors never returned after their process was killed. Their memory is not
    /// freed.
    pub leaked_threads: Vec<String>,
    /// Operating system events and lines added by [`Os::trace`], if [`Config::keep_trace`] is set.
    pub trace: Vec<String>,
}

/// Runs `main` as a simulation's main thread until it returns or the simulation fails, then kills all
/// processes. The main thread runs on its own machine, at 10.255.255.254.
///
/// Simulations can run concurrently on different OS threads.
///
/// # Panics
/// Panics if it is called inside a simulation.
pub fn run<T>(config: Config, main: impl FnOnce(Os) -> T) -> Outcome<T> {
    kernel::boot(config);
    quorate_env::install(Some(&calls::Calls));
    let (returned, _) = panics::listen(|| {
        let returned = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| main(Os(()))));
        let returned = returned.map_err(|payload| scheduler::report_uncaught(&*payload));
        scheduler::shut_down();
        returned
    });
    quorate_env::install(None);
    let kernel = kernel::take();
    let result = match (kernel.failure, returned) {
        (None, Ok(Ok(value))) => Ok(value),
        (Some(failure), _) => Err(failure),
        (None, Err(message)) => Err(Failure::Panic { thread: "scheduler".to_owned(), message }),
        (None, Ok(Err(()))) => {
            Err(Failure::Panic { thread: "main".to_owned(), message: "killed".to_owned() })
        }
    };
    Outcome {
        result,
        elapsed: Duration::from_nanos(kernel.now),
        digest: kernel.digest,
        leaked_threads: kernel.leaked_threads,
        trace: kernel.trace,
    }
}
