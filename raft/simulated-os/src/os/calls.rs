//! Implements the library's clock, thread and blocking primitives.

use std::{any::Any, io, sync::Arc, time::Duration};

use quorate_consensus::RawNode;
use quorate_env::{Env, FileSystem, Local, Network, group::GroupId};

use super::{
    Failure,
    files::ProcessFiles,
    kernel::{self, Kernel},
    scheduler::{self, block, suspend},
    threads::{Key, Owner},
};

/// The wall clock at the start of a simulation: 2030-01-01.
const START_UNIX_MILLIS: u64 = 1_893_456_000_000;
/// How long a livelocked thread sleeps after the run has failed. Blocking lets the scheduler unwind it.
const LIVELOCK_SLEEP: Duration = Duration::from_micros(30);
/// A thread that reads the clock this many times without blocking is livelocked, because simulated time
/// cannot advance.
const CLOCK_READS_MAX: u32 = 5_000_000;

/// The entry points of the simulated operating system. Its state is in [`Kernel`].
pub(super) struct Calls;

/// Blocks the running thread until `key` is signaled or `timeout` elapses on the machine's clock. Returns
/// false on timeout.
fn block_for(key: Option<Key>, timeout: Option<Duration>) -> bool {
    block(key, kernel::with(|kernel| kernel.deadline(timeout)))
}

impl Env for Calls {
    fn now(&self) -> Duration {
        let (now, reads) = kernel::with(|kernel| {
            kernel.threads.clock_reads += 1;
            (kernel.clock(), kernel.threads.clock_reads)
        });
        if reads > CLOCK_READS_MAX {
            kernel::with(|kernel| {
                kernel.fail(Failure::Livelock { thread: kernel.thread_name(kernel.threads.current) });
            });
            self.sleep(LIVELOCK_SLEEP);
        }
        Duration::from_nanos(now)
    }

    fn unix_millis(&self) -> u64 {
        kernel::with(|kernel| {
            let offset = kernel.current_machine().wall_clock_offset_ms;
            (START_UNIX_MILLIS + kernel.clock() / 1_000_000).saturating_add_signed(offset)
        })
    }

    fn random_u64(&self) -> u64 {
        kernel::with(|kernel| kernel.entropy.number())
    }

    fn processors(&self) -> usize {
        kernel::with(|kernel| kernel.current_machine().processors)
    }

    fn file_system(&self) -> Arc<dyn FileSystem> {
        kernel::with(|kernel| Arc::new(ProcessFiles::new(kernel)))
    }

    fn network(&self) -> &dyn Network {
        self
    }

    fn spawn(&self, name: String, body: Box<dyn FnOnce() + Send>) -> io::Result<u64> {
        let process = kernel::with(|kernel| kernel.current_process());
        if kernel::with(|kernel| kernel.processes[process].is_at_thread_limit) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(kernel::with(|kernel| kernel.add_thread(process, &name, Owner::Library, Some(body))))
    }

    fn current_thread(&self) -> u64 {
        kernel::with(|kernel| kernel.threads.running().id)
    }

    fn panicking(&self) -> bool {
        scheduler::is_unwinding()
    }

    fn sleep(&self, duration: Duration) {
        block_for(None, Some(duration));
    }

    fn park(&self, timeout: Option<Duration>) {
        let take_token = |kernel: &mut Kernel| std::mem::take(&mut kernel.threads.running().is_unparked);
        if !kernel::with(take_token) {
            block_for(Some(Key::Unpark(self.current_thread())), timeout);
            kernel::with(take_token);
        }
    }

    fn unpark(&self, thread: u64) {
        kernel::with(|kernel| {
            if let Some(slot) = kernel.threads.find(thread) {
                kernel.threads.all[slot].is_unparked = true;
                kernel.wake(Key::Unpark(thread), 1);
            }
        });
    }

    fn wait(&self, key: usize, timeout: Option<Duration>) -> bool {
        block_for(Some(Key::Address(key)), timeout)
    }

    fn wake(&self, key: usize, count: usize) {
        kernel::with(|kernel| kernel.wake(Key::Address(key), count));
    }

    fn wait_for_lock(&self, is_free: &dyn Fn() -> bool) {
        block(Some(Key::Lock), None);
        while !is_free() {
            // Do not wake the other waiters again, or they would wake each other forever.
            suspend(Some(Key::Lock), None);
        }
    }

    fn thread_local(&self, key: usize, create: &dyn Fn() -> Local) -> Local {
        kernel::with(|kernel| find_or_add(&mut kernel.threads.running().locals, key, create))
    }

    fn process_local(
        &self,
        key: usize,
        create: fn() -> Arc<dyn Any + Send + Sync>,
    ) -> Arc<dyn Any + Send + Sync> {
        kernel::with(|kernel| {
            let process = kernel.current_process();
            find_or_add(&mut kernel.processes[process].locals, key, &create)
        })
    }

    fn observe(&self, group: u32, node: &mut RawNode) {
        let observer = kernel::with(|kernel| kernel.processes[kernel.current_process()].observer.clone());
        if let Some(observer) = observer {
            observer(GroupId(group), node);
        }
    }
}

/// Returns the value stored under `key`, creating it on first use.
fn find_or_add<T: Clone>(values: &mut Vec<(usize, T)>, key: usize, create: &dyn Fn() -> T) -> T {
    if let Some((_, value)) = values.iter().find(|(known, _)| *known == key) {
        return value.clone();
    }
    let value = create();
    values.push((key, value.clone()));
    value
}
