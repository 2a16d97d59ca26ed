//! The state of a simulation: its time, its machines and its processes.
//!
//! Never block or run a simulated program's destructors while this state is borrowed.

use std::{
    any::Any,
    cell::RefCell,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Weak},
    time::Duration,
};

use quorate_consensus::RawNode;
use quorate_env::{Descriptor, group::GroupId};

use super::{
    Config, Failure,
    clock::Clock,
    event_queue::EventQueue,
    exit::Exit,
    files::FileLock,
    tcp::Tcp,
    threads::{Owner, Slot, Threads},
};
use crate::{
    Random,
    disk::{SimulatedFileSystem, Unsynced},
};

/// Nanoseconds since the start of the simulation.
pub(super) type Nanos = u64;

const MAIN_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 255, 255, 254));

thread_local! {
    static KERNEL: RefCell<Option<Kernel>> = const { RefCell::new(None) };
}

pub(super) struct Kernel {
    pub(super) config: Config,
    pub(super) now: Nanos,
    pub(super) random: Random,
    /// Randomness for simulated programs. It is a separate stream so that an extra draw does not change the
    /// thread schedule.
    pub(super) entropy: Random,
    pub(super) machines: Vec<MachineState>,
    pub(super) processes: Vec<ProcessState>,
    pub(super) threads: Threads,
    pub(super) tcp: Tcp,
    pub(super) timers: EventQueue<Timer>,
    sequence: u64,
    pub(super) failure: Option<Failure>,
    pub(super) digest: u64,
    pub(super) leaked_threads: Vec<String>,
    pub(super) trace: Vec<String>,
}

#[derive(Clone, Copy)]
pub(super) enum Timer {
    /// The timeout of a blocked thread.
    Wake(Slot),
    /// The arrival of a segment that this socket has sent.
    Deliver(Descriptor),
}

pub(super) struct MachineState {
    pub(super) name: String,
    pub(super) host: IpAddr,
    pub(super) is_on: bool,
    pub(super) processors: usize,
    pub(super) disk: SimulatedFileSystem,
    /// The minimum and maximum fsync latency.
    pub(super) sync_time: (Duration, Duration),
    /// The disk's read time per MiB.
    pub(super) read_time: Duration,
    pub(super) wall_clock_offset_ms: i64,
    pub(super) clock: Clock,
    pub(super) is_disk_stalled: bool,
}

#[derive(Default)]
pub(super) struct ProcessState {
    pub(super) name: String,
    pub(super) machine: usize,
    pub(super) is_killed: bool,
    pub(super) is_paused: bool,
    pub(super) allows_panics: bool,
    pub(super) is_at_thread_limit: bool,
    /// The current heap size. `peak_heap_bytes` is updated whenever one of the process's threads blocks.
    pub(super) heap_bytes: i64,
    pub(super) peak_heap_bytes: i64,
    /// The threads that could run if the process were not paused.
    pub(super) paused_threads: Vec<Slot>,
    pub(super) locals: Vec<(usize, Arc<dyn Any + Send + Sync>)>,
    pub(super) file_locks: Vec<Weak<FileLock>>,
    pub(super) exit: Exit,
    pub(super) observer: Option<Observer>,
}

/// A callback invoked for each Raft node that a process starts.
pub(super) type Observer = std::rc::Rc<dyn Fn(GroupId, &mut RawNode)>;

/// Installs a new kernel on this OS thread. The caller becomes the simulation's main thread.
pub(super) fn boot(config: Config) {
    let mut kernel = Kernel::new(config);
    let machine = kernel.add_machine("test", MAIN_HOST);
    let process = kernel.start_process(machine, "test");
    kernel.add_thread(process, "main", Owner::Test, None);
    KERNEL.with_borrow_mut(|slot| {
        assert!(slot.is_none(), "simulations cannot be nested");
        *slot = Some(kernel);
    });
}

/// Removes the kernel from this OS thread and returns it.
pub(super) fn take() -> Kernel {
    KERNEL.take().unwrap_or_else(|| outside_of_simulation())
}

/// Calls `body` with the kernel borrowed. Panics outside a simulation.
pub(super) fn with<R>(body: impl FnOnce(&mut Kernel) -> R) -> R {
    try_with(body).unwrap_or_else(|| outside_of_simulation())
}

/// Like [`with`], but returns `None` after the end of the simulation.
pub(super) fn try_with<R>(body: impl FnOnce(&mut Kernel) -> R) -> Option<R> {
    super::heap::uncounted(|| KERNEL.with_borrow_mut(|kernel| kernel.as_mut().map(body)))
}

fn outside_of_simulation() -> ! {
    std::panic::resume_unwind(Box::new("the simulated operating system was used outside of `os::run`"))
}

pub(super) fn nanos(duration: Duration) -> Nanos {
    duration.as_secs().saturating_mul(1_000_000_000).saturating_add(duration.subsec_nanos().into())
}

impl Kernel {
    fn new(config: Config) -> Self {
        Self {
            config,
            now: 0,
            random: Random::new(config.seed, "operating system"),
            entropy: Random::new(config.seed, "entropy"),
            machines: Vec::new(),
            processes: Vec::new(),
            threads: Threads::default(),
            tcp: Tcp::default(),
            timers: EventQueue::new(),
            sequence: 0,
            failure: None,
            digest: 0,
            leaked_threads: Vec::new(),
            trace: Vec::new(),
        }
    }

    /// Returns a strictly increasing sequence number.
    pub(super) fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    pub(super) fn add_to_digest(&mut self, value: u64) {
        self.digest = (self.digest.rotate_left(23) ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Appends a line to the trace, if tracing is enabled.
    pub(super) fn record(&mut self, line: impl FnOnce(&Self) -> String) {
        if self.config.keep_trace {
            let seconds = self.now / 1_000_000_000;
            let micros = self.now / 1000 % 1_000_000;
            let line =
                format!("{seconds:4}.{micros:06} {}: {}", self.thread_name(self.threads.current), line(self));
            self.trace.push(line);
        }
    }

    /// Returns the index of the running thread's process.
    pub(super) fn current_process(&self) -> usize {
        self.threads.all[self.threads.current].process
    }

    pub(super) fn current_machine(&self) -> &MachineState {
        &self.machines[self.processes[self.current_process()].machine]
    }

    /// Returns the true time, or the [private time](super::exit) if the running thread's process was killed.
    pub(super) fn own_time(&self) -> Nanos {
        self.now.saturating_add(self.processes[self.current_process()].exit.time_ahead)
    }

    /// Reads the monotonic clock of the running thread's machine.
    pub(super) fn clock(&self) -> Nanos {
        nanos(self.current_machine().clock.shows(Duration::from_nanos(self.own_time())))
    }

    /// Converts a timeout on the running thread's clock to a deadline in true time. Returns `None` if the
    /// timeout never expires.
    pub(super) fn deadline(&self, timeout: Option<Duration>) -> Option<Nanos> {
        let timeout = timeout?;
        let duration = nanos(self.current_machine().clock.until_counted(timeout)?);
        // Treat a timeout of decades as infinite, because its timer would hide a deadlock.
        if duration >= 1 << 60 {
            return None;
        }
        Some(self.own_time().saturating_add(duration))
    }

    pub(super) fn add_machine(&mut self, name: &str, host: IpAddr) -> usize {
        self.tcp.names.insert(name.to_owned(), vec![host]);
        self.machines.push(MachineState {
            name: name.to_owned(),
            host,
            is_on: false,
            processors: 2,
            disk: SimulatedFileSystem::new(self.random.number()),
            sync_time: (Duration::from_micros(200), Duration::from_millis(2)),
            read_time: Duration::ZERO,
            wall_clock_offset_ms: 0,
            clock: Clock::new(0),
            is_disk_stalled: false,
        });
        self.power_on(self.machines.len() - 1);
        self.machines.len() - 1
    }

    /// Returns the running machine that has this address.
    pub(super) fn machine_at(&self, host: IpAddr) -> Option<usize> {
        self.machines.iter().position(|machine| machine.is_on && machine.host == host)
    }

    pub(super) fn power_on(&mut self, machine: usize) {
        let host = self.machines[machine].host;
        if !self.machines[machine].is_on {
            assert!(self.machine_at(host).is_none(), "address {host} is already in use by a running machine");
            self.machines[machine].is_on = true;
            self.retransmit();
        }
    }

    pub(super) fn power_off(&mut self, machine: usize, unsynced: Unsynced) {
        if !self.machines[machine].is_on {
            return;
        }
        self.machines[machine].is_on = false;
        self.record(|kernel| format!("{} loses power", kernel.machines[machine].name));
        self.forget_connections(self.machines[machine].host);
        for process in 0..self.processes.len() {
            if self.processes[process].machine == machine {
                self.kill(process);
            }
        }
        self.machines[machine].disk.restart_with(unsynced);
    }

    pub(super) fn start_process(&mut self, machine: usize, name: &str) -> usize {
        self.power_on(machine);
        let name = format!("{}/{name}", self.machines[machine].name);
        self.processes.push(ProcessState { name, machine, ..ProcessState::default() });
        self.processes.len() - 1
    }

    /// Cuts off a process's network and disk access, and lets its threads [exit](super::exit).
    pub(super) fn kill(&mut self, process: usize) {
        if self.processes[process].is_killed {
            return;
        }
        self.processes[process].is_killed = true;
        self.record(|kernel| format!("{} is killed", kernel.processes[process].name));
        self.close_descriptors(process);
        let locks = std::mem::take(&mut self.processes[process].file_locks);
        for lock in locks.iter().filter_map(Weak::upgrade) {
            lock.release();
        }
        self.interrupt_threads(process);
        // Destructors of process-local values may block, so they need a thread.
        let locals = std::mem::take(&mut self.processes[process].locals);
        if !locals.is_empty() {
            self.add_thread(process, "exit", Owner::Library, Some(Box::new(move || drop(locals))));
        }
    }

    /// Fails the run and kills all processes. Only the first failure is reported.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.record(|_| failure.to_string());
        self.failure.get_or_insert(failure);
        self.kill_all();
    }

    pub(super) fn kill_all(&mut self) {
        // Keep the final kills out of the trace.
        self.config.keep_trace = false;
        for process in 0..self.processes.len() {
            self.kill(process);
        }
    }
}
