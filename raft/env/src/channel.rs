//! Channels between threads, mirroring the `crossbeam_channel` API.
//!
//! crossbeam's blocking `send` and `recv` yield several times before they park. On a busy host each yield
//! gives a whole time slice to another process, and a message cannot wake a thread that has not parked.
//! `select!` expands to those same calls for a single channel, so this module waits with [`Select`], which
//! parks immediately.

use std::{sync::Arc, time::Duration};

use crossbeam_channel::Select;
pub use crossbeam_channel::{RecvError, RecvTimeoutError, SendError, TryRecvError, TrySendError};

use super::{Instant, simulated};

/// The sending end of a channel.
#[derive(Debug)]
pub struct Sender<T>(crossbeam_channel::Sender<T>, Signal);

/// The receiving end of a channel.
#[derive(Debug)]
pub struct Receiver<T>(crossbeam_channel::Receiver<T>, Signal);

/// Wakes simulated threads blocked on either end of a channel. Holds `None` in production.
#[derive(Clone, Debug)]
struct Signal(Option<Arc<()>>);

/// Creates a channel that holds up to `capacity` messages. A simulated channel holds at least one.
#[must_use]
pub fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    wrap(crossbeam_channel::bounded(capacity.max(usize::from(simulated().is_some()))))
}

/// Creates a channel with unlimited capacity.
#[must_use]
pub fn unbounded<T>() -> (Sender<T>, Receiver<T>) {
    wrap(crossbeam_channel::unbounded())
}

fn wrap<T>(ends: (crossbeam_channel::Sender<T>, crossbeam_channel::Receiver<T>)) -> (Sender<T>, Receiver<T>) {
    let signal = Signal(simulated().map(|_| Arc::new(())));
    (Sender(ends.0, signal.clone()), Receiver(ends.1, signal))
}

impl Signal {
    #[inline]
    fn notify(&self) {
        if let Some(key) = &self.0
            && let Some(env) = simulated()
        {
            env.wake(Arc::as_ptr(key).addr(), usize::MAX);
        }
    }

    fn notify_if_ok<T, E>(&self, result: Result<T, E>) -> Result<T, E> {
        if result.is_ok() {
            self.notify();
        }
        result
    }

    /// Returns a function that blocks until the channel changes, or `None` in production.
    fn waiter(&self) -> Option<impl Fn(Option<Duration>) -> bool> {
        let key = Arc::as_ptr(self.0.as_ref()?).addr();
        let env = simulated()?;
        Some(move |timeout| env.wait(key, timeout))
    }
}

impl Drop for Signal {
    fn drop(&mut self) {
        // This may have been the last sender or the last receiver.
        self.notify();
    }
}

impl<T> Sender<T> {
    /// Sends `message`, blocking while the channel is full.
    ///
    /// # Errors
    /// Returns the message if all receivers have been dropped.
    pub fn send(&self, mut message: T) -> Result<(), SendError<T>> {
        loop {
            message = match self.try_send(message) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Disconnected(message)) => return Err(SendError(message)),
                Err(TrySendError::Full(message)) => message,
            };
            let Some(wait) = self.1.waiter() else {
                let mut select = Select::new();
                select.send(&self.0);
                return select.select().send(&self.0, message);
            };
            wait(None);
        }
    }

    /// Sends `message` without blocking.
    ///
    /// # Errors
    /// Returns the message if the channel is full or all receivers have been dropped.
    pub fn try_send(&self, message: T) -> Result<(), TrySendError<T>> {
        self.1.notify_if_ok(self.0.try_send(message))
    }
}

impl<T> Receiver<T> {
    /// Waits for a message.
    ///
    /// # Errors
    /// Fails if the channel is empty and all senders have been dropped.
    pub fn recv(&self) -> Result<T, RecvError> {
        self.recv_timeout(Duration::MAX).map_err(|_| RecvError)
    }

    /// Waits up to `timeout` for a message.
    ///
    /// # Errors
    /// Fails on timeout, or if the channel is empty and all senders have been dropped.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        let Some(wait) = self.1.waiter() else { return self.recv_or_park(timeout) };
        let start = Instant::now();
        let mut has_time = true;
        loop {
            match self.try_recv() {
                Ok(message) => return Ok(message),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty) if !has_time => return Err(RecvTimeoutError::Timeout),
                Err(TryRecvError::Empty) => has_time = wait(Some(timeout.saturating_sub(start.elapsed()))),
            }
        }
    }

    fn recv_or_park(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        if let Ok(message) = self.0.try_recv() {
            return Ok(message);
        }
        let mut select = Select::new();
        select.recv(&self.0);
        let operation = select.select_timeout(timeout).map_err(|_| RecvTimeoutError::Timeout)?;
        Ok(operation.recv(&self.0)?)
    }

    /// Receives a message without blocking.
    ///
    /// # Errors
    /// Fails if the channel is empty.
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.1.notify_if_ok(self.0.try_recv())
    }

    /// Returns a blocking iterator that yields messages until all senders have been dropped.
    pub fn iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.recv().ok())
    }

    /// Returns a non-blocking iterator that yields messages until the channel is empty.
    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.try_recv().ok())
    }

    /// Returns the number of messages in the channel.
    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::{fs, hint, thread};

    use super::*;

    /// Returns this thread's number of involuntary context switches, which includes yields.
    fn involuntary_switches() -> u32 {
        let status = fs::read_to_string("/proc/thread-self/status").unwrap();
        let count = status.lines().find_map(|line| line.strip_prefix("nonvoluntary_ctxt_switches:"));
        count.unwrap().trim().parse().unwrap()
    }

    #[test]
    fn receiver_parks_without_yielding_on_a_busy_host() {
        const WAITS: u32 = 100;
        let running = Arc::new(());
        for _ in 0..2 * thread::available_parallelism().unwrap().get() {
            let running = Arc::downgrade(&running);
            thread::spawn(move || {
                while running.strong_count() > 0 {
                    hint::spin_loop();
                }
            });
        }
        let (_sender, receiver) = unbounded::<()>();
        let before = involuntary_switches();
        for _ in 0..WAITS {
            assert_eq!(receiver.recv_timeout(Duration::from_millis(1)), Err(RecvTimeoutError::Timeout));
        }
        let switches = involuntary_switches() - before;
        assert!(switches < WAITS / 2, "{switches} involuntary context switches in {WAITS} waits");
    }
}
