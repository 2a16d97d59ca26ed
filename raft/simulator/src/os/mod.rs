//! A simulated operating system, on which the real [`Server`](quorate::Server) and its clients run from a
//! seed.
//!
//! It has [machines](Machine) with clocks and disks, [processes](Process), threads and TCP. All threads are
//! coroutines on the real thread that calls [`run`]. One runs until it blocks, and the seed chooses the next.
//! When all are blocked, the time jumps to the next timer. A test is ordinary blocking code:
//!
//! ```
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
//! assert!(matches!(outcome.result, Ok(Ok(0))), "the connection has ended with the process");
//! ```
//!
//! Code in a simulation has to follow three rules:
//!
//! - It uses the clock, threads, channels and sockets of this module, and not those of `std`. It does not
//!   depend on the order of a `HashMap`.
//! - It does not block while it holds a lock, unless the lock is from [`sync`].
//! - It uses a server or a client only on threads of the process that has created it, and does not return it
//!   from [`run`]. Each call acts for the process of the calling thread.

mod calls;
mod clock;
mod event_queue;
mod exit;
mod failure;
mod files;
mod handles;
pub(crate) mod heap;
mod kernel;
mod scheduler;
mod sockets;
mod tcp;
mod threads;

use std::time::Duration;

pub use quorate::internals::env::{Instant, channel, file_system, fs, net, sync, thread::sleep};

pub use self::{
    failure::Failure,
    handles::{Machine, Os, Process, Task, spawn},
    tcp::Link,
};
use crate::panics;

/// The settings of one [`run`].
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Decides the order of threads, all delays, and the random numbers that programs get.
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
    /// What the first thread has returned, or why the run has ended before.
    pub result: Result<T, Failure>,
    /// The simulated time that has passed.
    pub elapsed: Duration,
    /// A hash of which thread ran when, and of the sizes of all writes to the network. It is the same for
    /// equal runs.
    pub digest: u64,
    /// The threads whose destructors never returned after their process was killed. Their memory is not
    /// freed.
    pub leaked_threads: Vec<String>,
    /// The events of the operating system and the lines of [`Os::trace`], if [`Config::keep_trace`] is set.
    pub trace: Vec<String>,
}

/// Runs `main` as the first thread of a simulation, until it returns or the simulation fails. All processes
/// are then killed. The first thread has a machine of its own, with the address 10.255.255.254.
///
/// Several simulations can run at the same time, on different real threads.
///
/// # Panics
/// Panics if it is called inside a simulation.
pub fn run<T>(config: Config, main: impl FnOnce(Os) -> T) -> Outcome<T> {
    kernel::boot(config);
    quorate::internals::env::install(Some(&calls::Calls));
    let (returned, _) = panics::listen(|| {
        let returned = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| main(Os(()))));
        let returned = returned.map_err(|payload| scheduler::report_uncaught(&*payload));
        scheduler::shut_down();
        returned
    });
    quorate::internals::env::install(None);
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
