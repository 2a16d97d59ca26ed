//! A lock that only one process can hold at a time, and that is released when its holder crashes.
//!
//! **The hard part:** a process can be suspended for longer than its lease, for example by a garbage
//! collector, or while its virtual machine is migrated. When it continues, it still believes that it holds
//! the lock, although another process has it now. No lock can prevent that, because the process may be
//! suspended right after it has checked the lock. So every process in the queue gets a fencing token that is
//! greater than all earlier ones, and the protected resource has a [`Fence`], which refuses earlier holders.

use std::{collections::BTreeMap, time::Duration};

use quorate::{CallError, GroupApi, Replicated};
use serde::{Deserialize, Serialize};

/// A place in the queue for a lock. The first process in the queue holds the lock, so each holder has a
/// greater token than the one before. It is the epoch and a counter, because the counter alone goes back when
/// a backup is restored.
pub(crate) type Token = (u64, u64);

/// All locks, by their names. A lock without holder takes no memory.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Locks {
    now: Duration,
    last: Token,
    places: BTreeMap<(String, Token), Place>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Place {
    lease: Duration,
    ends: Duration,
}

/// The commands of processes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Enters the queue for a lock. The reply is the token.
    Queue { lock: String, lease: Duration },
    /// Extends the lease of a place in the queue, or of the lock itself. The reply is `None` if the lease has
    /// already expired.
    Renew { lock: String, token: Token },
    /// Releases the lock, or leaves the queue.
    Leave { lock: String, token: Token },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    /// Returns whether the process with this token holds the lock.
    Holds { lock: String, token: Token },
}

/// [`Locks`], or a variant with a planted bug in the tests.
pub(crate) trait AnyLocks:
    Replicated<Command = Command, Reply = Option<Token>, Query = Query, Answer = bool>
{
}

impl AnyLocks for Locks {}

impl Locks {
    /// Returns the token of the process that holds the lock.
    pub(crate) fn holder(&self, lock: &str) -> Option<Token> {
        let line = (lock.to_owned(), (0, 0))..=(lock.to_owned(), (u64::MAX, u64::MAX));
        self.places.range(line).next().map(|((_, token), _)| *token)
    }
}

impl Replicated for Locks {
    type Command = Command;
    type Reply = Option<Token>;
    type Query = Query;
    type Answer = bool;

    fn apply(&mut self, command: Command) -> Option<Token> {
        match command {
            Command::Queue { lock, lease } => {
                self.last.1 += 1;
                self.places.insert((lock, self.last), Place { lease, ends: self.now.saturating_add(lease) });
                Some(self.last)
            }
            Command::Renew { lock, token } => {
                let place = self.places.get_mut(&(lock, token))?;
                place.ends = self.now.saturating_add(place.lease);
                Some(token)
            }
            Command::Leave { lock, token } => self.places.remove(&(lock, token)).map(|_| token),
        }
    }

    fn query(&self, query: Query) -> bool {
        match query {
            Query::Holds { lock, token } => self.holder(&lock) == Some(token),
        }
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.last = (epoch, 0);
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        self.places.retain(|_, place| place.ends > self.now);
    }

    /// With this, a lease ends on time even if nobody sends a command.
    fn time_until_deadline(&self) -> Option<Duration> {
        let next = self.places.values().map(|place| place.ends).min()?;
        Some(next.saturating_sub(self.now))
    }
}

/// Part of the resource that a lock protects, for example a column in its database. Without it, the lock is
/// not safe.
#[derive(Default)]
pub(crate) struct Fence(Token);

impl Fence {
    /// Returns whether this holder may use the resource. Check this before each access, **including reads**.
    /// Otherwise an earlier holder could write between the read and the write of a new one, and its change
    /// would be lost.
    pub(crate) fn admits(&mut self, token: Token) -> bool {
        self.0 = self.0.max(token);
        self.0 == token
    }
}

/// Waits until this process has the lock. From then on, [renew](Command::Renew) the lease several times
/// before it ends.
///
/// # Errors
/// If the cluster does not answer. The place in the queue is then released when its lease ends.
pub(crate) fn acquire<S: AnyLocks>(
    locks: &impl GroupApi<S>,
    lock: &str,
    lease: Duration,
) -> Result<Token, CallError> {
    loop {
        let mut place = locks.call(Command::Queue { lock: lock.to_owned(), lease })?;
        // If this process is suspended while it waits, it may lose its place. It then enters the queue again.
        while let Some(token) = place {
            let holds = Query::Holds { lock: lock.to_owned(), token };
            if locks.with_timeout(lease / 3).watch(holds, &false) == Ok(true) {
                return Ok(token);
            }
            // This also returns an error if the cluster does not answer.
            place = locks.call(Command::Renew { lock: lock.to_owned(), token })?;
        }
    }
}
