//! Verifies a snapshot by reading it back as it is written.
//!
//! Whether a state can be decoded depends on its value, not only on its type. Without this check, an
//! unreadable snapshot would go unnoticed until it is needed. By then, every node would have compacted the
//! log that it replaces, and the backups would be equally unreadable.

use std::{
    fmt,
    io::{self, Read, Write},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Weak},
};

use quorate_env::{
    PerProcess,
    channel::{Sender, bounded},
    sync::Mutex,
    thread,
    util::{pipe::pipe, tap::Tap},
};

/// The thread that the state machines of this process share.
static SHARED: PerProcess<Mutex<Weak<VerifierThread>>> = PerProcess::new();

/// A handle to the process's verifier thread. Each `Typed` and each `Server` holds one, so that the thread outlives a
/// single snapshot.
#[derive(Clone)]
pub struct SharedVerifier(Arc<VerifierThread>);

impl Default for SharedVerifier {
    fn default() -> Self {
        let shared = SHARED.get();
        let mut shared = shared.lock();
        let thread = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&thread);
        Self(thread)
    }
}

impl fmt::Debug for SharedVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedVerifier").finish_non_exhaustive()
    }
}

/// A thread that verifies one snapshot at a time. It starts on first use, and exits when this value is dropped.
///
/// Verification decodes a whole copy of the state, and glibc keeps the freed memory in the arena of the thread
/// that allocated it. With a new thread for each snapshot, a process would accumulate such copies.
#[derive(Default)]
struct VerifierThread(Mutex<Option<Sender<Task>>>);

type Task = Box<dyn FnOnce() + Send>;

impl VerifierThread {
    /// Runs `task` on this thread, and `meanwhile` on the caller's. If this thread is busy, the
    /// task gets a temporary thread, so that one slow snapshot does not hold up others.
    fn run<T>(&self, task: Task, meanwhile: impl FnOnce() -> T) -> io::Result<T> {
        let mut own = self.0.try_lock();
        let mut temporary = None;
        let tasks = match own.as_deref_mut().unwrap_or(&mut temporary) {
            Some(tasks) => tasks,
            unstarted => unstarted.insert(start_thread()?),
        };
        // The thread outlives its sender, because tasks catch their panics.
        let _sent = tasks.send(task);
        Ok(meanwhile())
    }
}

fn start_thread() -> io::Result<Sender<Task>> {
    let (sender, tasks) = bounded::<Task>(1);
    thread::spawn("quorate-verify", move || {
        while let Ok(task) = tasks.recv() {
            task();
        }
    })?;
    Ok(sender)
}

/// Calls `write` with `output` and returns the result of `verify`. `verify` reads the bytes on another thread
/// as they are written, so they are never all in memory at once. If `verify` fails, the output may be
/// incomplete.
///
/// # Errors
/// Returns the error from `write`, unless a failure in `verify` caused it.
pub fn write_and_verify<T: Send + 'static, E: Send + 'static>(
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    verify: impl FnOnce(&mut dyn Read) -> Result<T, E> + Send + 'static,
) -> io::Result<Result<T, E>> {
    let (mut pipe, mut source) = pipe();
    let verify = move || {
        let verified = verify(&mut source)?;
        // Drain the pipe, so that the writer can continue if `verify` stopped reading early. This cannot
        // fail.
        let _rest = io::copy(&mut source, &mut io::sink());
        Ok(verified)
    };
    let (sender, result) = bounded(1);
    let task = move || drop(sender.send(catch_unwind(AssertUnwindSafe(verify))));
    let mut has_verifier_failed = false;
    let failed = &mut has_verifier_failed;
    // The closure owns the pipe, so the verifier finishes when `write` does, even if `write` panics.
    let on_written = move |bytes: &[u8]| pipe.write_all(bytes).inspect_err(|_| *failed = true);
    let (written, verified) = SharedVerifier::default().0.run(Box::new(task), || {
        // Wait for the verifier even after a panic, because the caller may then delete the files that it uses.
        let written = catch_unwind(AssertUnwindSafe(|| write(&mut Tap { output, on_written })));
        (written, result.recv())
    })?;
    let written = written.unwrap_or_else(|panic| resume_unwind(panic));
    let verified = match verified {
        Ok(Ok(verified)) => Ok(verified),
        Ok(Err(_)) | Err(_) => Err(io::Error::other("snapshot verification panicked")),
    };
    if has_verifier_failed { verified } else { written.and(verified) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a task, and `meanwhile` before the task is done with `verifier`. Returns the task's thread.
    fn thread_of(verifier: &VerifierThread, meanwhile: impl FnOnce()) -> thread::ThreadId {
        let (sender, id) = bounded(1);
        let task = move || sender.send(thread::current().id()).unwrap();
        verifier.run(Box::new(task), meanwhile).unwrap();
        id.recv().unwrap()
    }

    #[test]
    fn verifier_reuses_its_thread_unless_it_is_busy() {
        let verifier = VerifierThread::default();
        let own = thread_of(&verifier, || {});
        assert_eq!(thread_of(&verifier, || assert_ne!(thread_of(&verifier, || {}), own)), own);
        assert_eq!(thread_of(&verifier, || {}), own);
    }
}
