//! Handles for creating machines, processes and threads, and for injecting faults. All methods are
//! non-blocking, except those that join a thread. A handle is valid only inside its own simulation.

use std::{net::IpAddr, rc::Rc, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_consensus::RawNode;
use quorate_env::group::GroupId;

use super::{
    Link,
    kernel::{self, Kernel, MachineState},
    scheduler::block,
    threads::{Key, Owner},
};
use crate::disk::{SimulatedFileSystem, Unsynced};

/// A handle to the simulation's time, machines and network.
#[derive(Clone, Debug)]
pub struct Os(pub(super) ());

/// A machine with an address, a clock and a disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Machine(usize);

/// A simulated process. It stays alive until it is killed, even if it has no threads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Process(usize);

/// A handle for joining a thread. Dropping it detaches the thread.
#[derive(Debug)]
pub struct Task<T> {
    thread: u64,
    result: Arc<Mutex<Option<T>>>,
}

impl Os {
    /// Returns the true (drift-free) simulated time since the start of the simulation.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(kernel::with(|kernel| kernel.now))
    }

    /// Adds a line to the trace, prefixed with the time and thread name. `line` is called only if tracing is
    /// enabled and the calling process is alive.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        let is_wanted =
            |kernel: &mut Kernel| kernel.config.keep_trace && !kernel.is_killed(kernel.threads.current);
        if kernel::try_with(is_wanted) == Some(true) {
            let line = line();
            kernel::with(|kernel| kernel.record(|_| line));
        }
    }

    /// Adds a running machine with an empty disk. `name` resolves to `host` in the simulated DNS.
    ///
    /// # Panics
    /// Panics if a running machine already has this address. The address of a powered-off machine can be
    /// reused.
    #[must_use]
    pub fn add_machine(&self, name: &str, host: IpAddr) -> Machine {
        Machine(kernel::with(|kernel| kernel.add_machine(name, host)))
    }

    /// Makes `name` resolve to `hosts`, in this order.
    pub fn set_dns_record(&self, name: &str, hosts: &[IpAddr]) {
        kernel::with(|kernel| kernel.tcp.names.insert(name.to_owned(), hosts.to_vec()));
    }

    /// Sets the properties of all links that are not configured individually.
    pub fn set_default_link(&self, link: Link) {
        kernel::with(|kernel| kernel.tcp.default_link = link);
    }

    /// Sets the properties of the link in one direction.
    pub fn set_link(&self, from: IpAddr, to: IpAddr, link: Link) {
        kernel::with(|kernel| kernel.tcp.links.insert((from, to), link));
    }

    /// Drops all packets in one direction. New connections between the two machines time out. Data sent on
    /// existing connections arrives after [`unblock`](Self::unblock).
    pub fn block(&self, from: IpAddr, to: IpAddr) {
        kernel::with(|kernel| {
            kernel.record(|_| format!("blocks {from} -> {to}"));
            kernel.tcp.blocked.insert((from, to));
        });
    }

    /// Resumes packet delivery in one direction.
    pub fn unblock(&self, from: IpAddr, to: IpAddr) {
        kernel::with(|kernel| {
            kernel.record(|_| format!("unblocks {from} -> {to}"));
            kernel.tcp.blocked.remove(&(from, to));
            kernel.retransmit();
        });
    }

    /// Resumes packet delivery on all links.
    pub fn unblock_all(&self) {
        kernel::with(|kernel| {
            kernel.record(|_| "unblocks all links".to_owned());
            kernel.tcp.blocked.clear();
            kernel.retransmit();
        });
    }

    /// Resets both ends of all connections between two machines, and returns how many connections were reset.
    pub fn reset_connections(&self, one: IpAddr, other: IpAddr) -> usize {
        kernel::with(|kernel| {
            kernel.record(|_| format!("resets the connections between {one} and {other}"));
            kernel.reset_connections((one, other))
        })
    }

    /// Sets whether a simulated firewall refuses new connections in one direction.
    pub fn set_refusing(&self, from: IpAddr, to: IpAddr, refuses: bool) {
        kernel::with(|kernel| {
            let refusing = &mut kernel.tcp.refusing;
            if refuses {
                refusing.insert((from, to));
            } else {
                refusing.remove(&(from, to));
            }
        });
    }
}

impl Machine {
    fn with<R>(&self, body: impl FnOnce(&mut MachineState) -> R) -> R {
        kernel::with(|kernel| body(&mut kernel.machines[self.0]))
    }

    /// Returns the machine's name.
    #[must_use]
    pub fn name(&self) -> String {
        self.with(|machine| machine.name.clone())
    }

    /// Returns the machine's IP address.
    #[must_use]
    pub fn host(&self) -> IpAddr {
        self.with(|machine| machine.host)
    }

    /// Returns the disk, for injecting faults and inspecting files. If the disk
    /// [crashes](crate::disk::Fault::Crash), the machine loses power.
    #[must_use]
    pub fn disk(&self) -> SimulatedFileSystem {
        self.with(|machine| machine.disk.clone())
    }

    /// Replaces the disk. Must not be called while a process is running on this machine.
    pub fn replace_disk(&self, disk: SimulatedFileSystem) {
        self.with(|machine| machine.disk = disk);
    }

    /// Sets the CPU count reported to processes. Servers use it to size their thread pools. The default is 2.
    pub fn set_cpus(&self, count: usize) {
        self.with(|machine| machine.processors = count);
    }

    /// Sets the latency of file and directory fsyncs. The default is 200 µs to 2 ms.
    pub fn set_sync_time(&self, min: Duration, max: Duration) {
        self.with(|machine| machine.sync_time = (min, max));
    }

    /// Sets the disk's read time per MiB. By default, reads take no time.
    pub fn set_read_time(&self, time: Duration) {
        self.with(|machine| machine.read_time = time);
    }

    /// Sets the drift of the monotonic and wall clocks. Positive values speed them up, and negative values
    /// slow them down.
    pub fn set_clock_rate(&self, parts_per_million: i32) {
        // Timer deadlines cannot be computed for a fully stopped clock.
        let rate = parts_per_million.max(-999_999);
        if self.with(|machine| machine.clock.rate() != rate) {
            kernel::with(|kernel| kernel.change_clock(self.0, |clock, now| clock.set_rate(now, rate)));
        }
    }

    /// Makes the monotonic and wall clocks jump forward.
    pub fn jump_clock(&self, by: Duration) {
        kernel::with(|kernel| kernel.change_clock(self.0, |clock, _| clock.jump(by)));
    }

    /// Sets whether the disk is stalled. Fsyncs block until the stall ends.
    pub fn stall_disk(&self, is_stalled: bool) {
        self.with(|machine| machine.is_disk_stalled = is_stalled);
    }

    /// Sets the wall clock's offset in milliseconds. Positive values set the clock ahead, and negative values
    /// set it back.
    pub fn set_wall_clock_offset(&self, millis: i64) {
        self.with(|machine| machine.wall_clock_offset_ms = millis);
    }

    /// Starts a process without threads. If the machine is off, it is powered on first.
    #[must_use]
    pub fn start_process(&self, name: &str) -> Process {
        Process(kernel::with(|kernel| kernel.start_process(self.0, name)))
    }

    /// Cuts the power. All processes are killed without notifying their TCP peers. `unsynced` determines what
    /// happens to unsynced data.
    pub fn power_off(&self, unsynced: Unsynced) {
        kernel::with(|kernel| kernel.power_off(self.0, unsynced));
    }

    /// Powers the machine on. It refuses new connections until a process listens, and resets connections from
    /// before the power failure when data arrives on them.
    ///
    /// # Panics
    /// Panics if another running machine has this address.
    pub fn power_on(&self) {
        kernel::with(|kernel| kernel.power_on(self.0));
    }

    /// Returns whether the machine has power.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.with(|machine| machine.is_on)
    }
}

impl Process {
    /// Returns the process of the running thread.
    #[must_use]
    pub fn current() -> Self {
        Self(kernel::with(|kernel| kernel.current_process()))
    }

    /// Starts a thread. The threads, sockets and files that it creates belong to this process.
    pub fn spawn<T: Send + 'static>(&self, name: &str, body: impl FnOnce() -> T + Send + 'static) -> Task<T> {
        let result = Arc::new(Mutex::new(None));
        let thread_result = Arc::clone(&result);
        let process = self.clone();
        let body = Box::new(move || {
            let value = body();
            if process.is_alive() {
                *thread_result.lock() = Some(value);
            }
        });
        let thread = kernel::with(|kernel| kernel.add_thread(self.0, name, Owner::Test, Some(body)));
        Task { thread, result }
    }

    /// Kills the process, like `kill -9`. Its sockets are closed and its file locks released. Data it wrote
    /// stays in the page cache, but is not fsynced.
    ///
    /// To free memory, the threads spawned by the test unwind the next time the caller blocks. This drops
    /// their servers and clients, which stops the library's threads. The cleanup takes no simulated time and
    /// cannot reach the network or the disk. However, it may still log messages, apply committed commands and
    /// invoke callbacks, which can check whether the process [is alive](Self::is_alive).
    pub fn kill(&self) {
        kernel::with(|kernel| kernel.kill(self.0));
    }

    /// Suspends the process, like `SIGSTOP`. The machine still accepts connections and data for it.
    pub fn pause(&self) {
        kernel::with(|kernel| {
            kernel.record(|kernel| format!("pauses {}", kernel.processes[self.0].name));
            kernel.processes[self.0].is_paused = true;
        });
    }

    /// Resumes a paused process.
    pub fn resume(&self) {
        kernel::with(|kernel| {
            kernel.record(|kernel| format!("resumes {}", kernel.processes[self.0].name));
            kernel.processes[self.0].is_paused = false;
            let threads = std::mem::take(&mut kernel.processes[self.0].paused_threads);
            for slot in threads {
                kernel.make_ready(slot);
            }
        });
    }

    /// Returns `true` until the process is killed or the simulation ends.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        kernel::try_with(|kernel| kernel.processes[self.0].is_killed) == Some(false)
    }

    /// Lets the threads of this process panic without failing the run.
    pub fn allow_panics(&self) {
        kernel::with(|kernel| kernel.processes[self.0].allows_panics = true);
    }

    /// Sets whether the process is at its thread limit, so that the library cannot spawn threads.
    pub fn withhold_threads(&self, is_withheld: bool) {
        kernel::with(|kernel| kernel.processes[self.0].is_at_thread_limit = is_withheld);
    }

    /// Registers `observer` to be called for each Raft node that the process starts.
    #[doc(hidden)]
    pub fn observe_nodes(&self, observer: impl Fn(GroupId, &mut RawNode) + 'static) {
        kernel::with(|kernel| kernel.processes[self.0].observer = Some(Rc::new(observer)));
    }

    /// Returns the process's peak [heap](super::heap) size in bytes.
    #[doc(hidden)]
    pub fn peak_heap_bytes(&self) -> u64 {
        kernel::with(|kernel| kernel.processes[self.0].peak_heap_bytes.unsigned_abs())
    }

    /// Returns the machine on which the process runs.
    #[must_use]
    pub fn machine(&self) -> Machine {
        Machine(kernel::with(|kernel| kernel.processes[self.0].machine))
    }
}

/// Spawns a thread in the current process.
pub fn spawn<T: Send + 'static>(name: &str, body: impl FnOnce() -> T + Send + 'static) -> Task<T> {
    Process::current().spawn(name, body)
}

impl<T> Task<T> {
    /// Waits for the thread to finish. Returns `None` if it panicked or its process was killed first.
    pub fn join(self) -> Option<T> {
        self.join_timeout(Duration::MAX).ok().flatten()
    }

    /// Like [`join`](Self::join), but waits for at most `timeout`.
    ///
    /// # Errors
    /// Returns the task if it is still running.
    pub fn join_timeout(self, timeout: Duration) -> Result<Option<T>, Self> {
        let deadline = kernel::with(|kernel| kernel.deadline(Some(timeout)));
        while !self.is_finished() {
            let has_timed_out = !block(Some(Key::Exit(self.thread)), deadline);
            if has_timed_out && !self.is_finished() {
                return Err(self);
            }
        }
        Ok(self.result.lock().take())
    }

    /// Returns whether the thread has finished or its process was killed.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        kernel::with(|kernel| kernel.threads.find(self.thread).is_none_or(|slot| kernel.is_killed(slot)))
    }
}
