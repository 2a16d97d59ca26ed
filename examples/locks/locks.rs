//! A distributed lock that is released automatically if its holder crashes.
//!
//! **The hard part:** a process can be suspended for longer than its lease, for example by a GC pause or a VM
//! migration. When it resumes, it still believes that it holds the lock, although another process has
//! acquired it. No lock can prevent this, because the pause may come right after the process checks the lock.
//! Each process in the queue therefore gets a strictly increasing fencing token, and the protected resource
//! uses a [`Fence`] to reject previous holders.

use std::{collections::BTreeMap, time::Duration};

use quorate::{CallError, GroupApi, Replicated};
use serde::{Deserialize, Serialize};

/// A fencing token, which is also a position in a lock's queue. The head of the queue holds the lock, so each
/// holder has a higher token than the previous one. A token is `(epoch, counter)`, because restoring a backup
/// rolls back the counter.
pub(crate) type Token = (u64, u64);

/// The state machine for all named locks. A lock that nobody holds uses no memory.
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

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Joins the queue for a lock. Replies with the token.
    Queue { lock: String, lease: Duration },
    /// Renews the lease of a waiter or of the lock holder. Replies with `None` if the lease has already
    /// expired.
    Renew { lock: String, token: Token },
    /// Releases the lock, or leaves the queue.
    Leave { lock: String, token: Token },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    /// Returns whether the process with this token holds the lock.
    Holds { lock: String, token: Token },
}

/// [`Locks`], or a test variant with an injected bug.
pub(crate) trait AnyLocks:
    Replicated<Command = Command, Reply = Option<Token>, Query = Query, Answer = bool>
{
}

impl AnyLocks for Locks {}

impl Locks {
    /// Returns the token of the process that holds the lock.
    pub(crate) fn holder(&self, lock: &str) -> Option<Token> {
        let queue = (lock.to_owned(), (0, 0))..=(lock.to_owned(), (u64::MAX, u64::MAX));
        self.places.range(queue).next().map(|((_, token), _)| *token)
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

    /// Makes leases expire on time even if no commands arrive.
    fn time_until_deadline(&self) -> Option<Duration> {
        let next = self.places.values().map(|place| place.ends).min()?;
        Some(next.saturating_sub(self.now))
    }
}

/// The highest token that a protected resource has seen. Store it with the resource, for example in a
/// database column. The lock is not safe without it.
#[derive(Default)]
pub(crate) struct Fence(Token);

impl Fence {
    /// Returns whether the holder of `token` may access the resource. Call this before every access,
    /// **including reads**. Otherwise a previous holder could write between the new holder's read and write,
    /// causing a lost update.
    pub(crate) fn admits(&mut self, token: Token) -> bool {
        self.0 = self.0.max(token);
        self.0 == token
    }
}

/// Blocks until the lock is acquired. The caller must then [renew](Command::Renew) the lease several times
/// per lease period.
///
/// # Errors
/// Fails if the cluster does not respond. The caller's place in the queue is released when its lease expires.
pub(crate) fn acquire<S: AnyLocks>(
    locks: &impl GroupApi<S>,
    lock: &str,
    lease: Duration,
) -> Result<Token, CallError> {
    loop {
        let mut place = locks.call(Command::Queue { lock: lock.to_owned(), lease })?;
        // A process that is suspended while waiting may lose its place, in which case it rejoins the queue.
        while let Some(token) = place {
            let holds = Query::Holds { lock: lock.to_owned(), token };
            if locks.with_timeout(lease / 3).watch(holds, &false) == Ok(true) {
                return Ok(token);
            }
            // `watch` errors are ignored above: if the cluster is unresponsive, this call fails too.
            place = locks.call(Command::Renew { lock: lock.to_owned(), token })?;
        }
    }
}
