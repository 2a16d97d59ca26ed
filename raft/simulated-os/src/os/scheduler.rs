//! Switches between the stacks of simulated threads, and unwinds the threads of killed processes.
//!
//! The main thread runs on the native stack. While it is blocked, it resumes the other threads, which are
//! coroutines.

use std::{
    any::Any,
    cell::{Cell, RefCell},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use generator::{Generator, Gn};
use quorate_env::util::panics::panic_message;

use super::{
    Failure, heap,
    kernel::{self, Kernel, Nanos},
    threads::{Key, MAIN, Owner, Slot},
};
use crate::panics;

/// The coroutine stack size in words: 2 MiB, as for an OS thread. Untouched pages use no memory.
const STACK_WORDS: usize = (2 << 20) / size_of::<usize>();

thread_local! {
    /// One coroutine per slot. Successive threads in a slot reuse it, because mapping a new stack is slow.
    static COROUTINES: RefCell<Vec<Option<Generator<'static, (), ()>>>> = const { RefCell::new(Vec::new()) };
    /// Whether an earlier simulation leaked a thread while it was unwinding. If so, `std::thread::panicking`
    /// stays true on this OS thread.
    static HAS_LEAKED_PANIC: Cell<bool> = const { Cell::new(false) };
}

/// The panic payload that unwinds a killed process's thread. Holds the thread ID.
struct Killed(u64);

impl Drop for Killed {
    fn drop(&mut self) {
        // The panic was caught, so the thread has to be unwound again when it blocks next.
        kernel::try_with(|kernel| kernel.threads.unwinding.retain(|id| *id != self.0));
    }
}

/// Blocks the running thread until `key` is signaled or `deadline` passes. Returns false on timeout.
pub(super) fn block(key: Option<Key>, deadline: Option<Nanos>) -> bool {
    // This thread may have released a lock since it last blocked, so let the lock waiters retry.
    kernel::with(Kernel::wake_lock_waiters);
    suspend(key, deadline)
}

/// Like [`block`], but does not wake lock waiters. The thread must not have released a lock since it last
/// blocked.
pub(super) fn suspend(key: Option<Key>, deadline: Option<Nanos>) -> bool {
    let is_unwinding = is_unwinding();
    let slot = kernel::with(|kernel| {
        let slot = kernel.threads.current;
        if is_unwinding || !kernel.must_unwind(slot) {
            kernel.block(key, deadline);
        } else {
            kernel.make_ready(slot);
        }
        slot
    });
    if slot == MAIN {
        assert!(run_others(), "a destructor in the test is blocked forever");
    } else {
        switch_to_main();
    }
    let (id, must_unwind, has_timed_out) = kernel::with(|kernel| {
        let must_unwind = kernel.must_unwind(slot);
        let thread = kernel.threads.running();
        (thread.id, must_unwind, thread.has_timed_out)
    });
    // If the thread is already unwinding, it is in a destructor, which must not panic again. Let it continue
    // without network or disk access.
    if must_unwind && !is_unwinding {
        kernel::with(|kernel| kernel.threads.unwinding.push(id));
        resume_unwind(Box::new(Killed(id)));
    }
    !has_timed_out
}

/// Returns whether the running thread is unwinding. Also reports any panic since the last call.
///
/// All simulated threads share one OS thread, so `std::thread::panicking` is true if any of them is
/// unwinding. To tell them apart, the kernel tracks the threads that blocked in a destructor while unwinding.
pub(super) fn is_unwinding() -> bool {
    let panic = panics::take();
    kernel::with(|kernel| {
        let id = kernel.threads.running().id;
        let has_panicked = panic.is_some();
        if let Some(message) = panic {
            report_panic(kernel, message);
        }
        let unwinding = &mut kernel.threads.unwinding;
        if !std::thread::panicking() {
            unwinding.clear();
            return false;
        }
        let is_only_candidate = unwinding.is_empty() && !HAS_LEAKED_PANIC.get();
        if (has_panicked || is_only_candidate) && !unwinding.contains(&id) {
            unwinding.push(id);
        }
        unwinding.contains(&id)
    })
}

fn report_panic(kernel: &mut Kernel, message: String) {
    let process = &kernel.processes[kernel.current_process()];
    if !process.is_killed && !process.allows_panics {
        kernel.fail(Failure::Panic { thread: kernel.thread_name(kernel.threads.current), message });
    }
}

/// Reports a panic that terminated the running thread. Falls back to the payload's message, because
/// `resume_unwind` bypasses the panic hook.
pub(super) fn report_uncaught(payload: &(dyn Any + Send)) {
    let message = panics::take().unwrap_or_else(|| panic_message(payload).to_owned());
    kernel::with(|kernel| report_panic(kernel, message));
}

/// Resumes other threads until it is the main thread's turn. Returns false if no thread can ever run again.
fn run_others() -> bool {
    loop {
        match kernel::with(Kernel::schedule) {
            Some(MAIN) => return true,
            Some(slot) => resume(slot),
            None => return false,
        }
    }
}

fn resume(slot: Slot) {
    let coroutine = COROUTINES.with_borrow_mut(|all| {
        all.resize_with(all.len().max(slot + 1), || None);
        all[slot].take()
    });
    let mut coroutine = coroutine.unwrap_or_else(|| Gn::<()>::new_opt(STACK_WORDS, run_threads));
    let process = kernel::with(|kernel| kernel.current_process());
    let growth = heap::growth(|| {
        coroutine.resume();
    });
    kernel::with(|kernel| {
        let process = &mut kernel.processes[process];
        process.heap_bytes += growth;
        process.peak_heap_bytes = process.peak_heap_bytes.max(process.heap_bytes);
    });
    COROUTINES.with_borrow_mut(|all| all[slot] = Some(coroutine));
}

#[expect(deprecated, reason = "the replacement needs a handle that the library's calls cannot pass along")]
fn switch_to_main() {
    generator::yield_with(());
}

/// The body of a slot's coroutine. Runs each thread assigned to the slot, and returns when it is resumed
/// while the slot is empty.
fn run_threads() {
    while let Some(body) = kernel::with(|kernel| kernel.threads.running().body.take()) {
        if kernel::with(|kernel| kernel.must_unwind(kernel.threads.current)) {
            // The process was killed before the thread started, so only drop the closure. Dropping it may
            // block, so mark the thread as a library thread, which is not unwound when it blocks.
            kernel::with(|kernel| kernel.threads.running().owner = Owner::Library);
            catch(|| drop(body));
        } else {
            catch(body);
        }
        drop_locals();
        // Called for its side effect: it reports any panic that the thread caught itself.
        is_unwinding();
        kernel::with(Kernel::remove_thread);
        switch_to_main();
    }
}

fn catch(body: impl FnOnce()) {
    if let Err(payload) = catch_unwind(AssertUnwindSafe(body)) {
        report_uncaught(&*payload);
    }
}

fn drop_locals() {
    while let Some(local) = kernel::with(|kernel| kernel.threads.running().locals.pop()) {
        catch(|| drop(local));
    }
}

/// Kills all processes, lets their threads unwind, and frees the stacks. The main thread calls this when it
/// finishes.
pub(super) fn shut_down() {
    drop_locals();
    // Called for its side effect: it reports any panic that the main thread caught itself.
    is_unwinding();
    kernel::with(Kernel::kill_all);
    run_others();
    kernel::with(Kernel::unwind_all);
    run_others();
    for (slot, coroutine) in COROUTINES.take().into_iter().enumerate() {
        let Some(mut coroutine) = coroutine else { continue };
        let has_ended = kernel::with(|kernel| {
            kernel.threads.current = slot;
            kernel.threads.running().id == 0
        });
        if has_ended {
            coroutine.resume();
        } else {
            // Dropping the suspended coroutine would panic inside a destructor, which aborts the real
            // process.
            std::mem::forget(coroutine);
        }
    }
    kernel::with(|kernel| kernel.leaked_threads = kernel.thread_names(|slot| slot != MAIN));
    HAS_LEAKED_PANIC.set(std::thread::panicking());
}
