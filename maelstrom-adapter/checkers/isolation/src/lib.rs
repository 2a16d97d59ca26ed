//! Finds **isolation anomalies** in a transaction history, and reports which consistency models they rule
//! out.
//!
//! Run clients against a database, record what each transaction reads and writes, and check the history. The
//! checker finds the anomalies defined by Adya ("Weak Consistency", 1999), using Elle's method and
//! terminology (Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations",
//! 2020). It runs in linear time if there are no anomalies.
//!
//! In this example, two transactions each append to one list and see the other list as empty:
//!
//! ```
//! use std::time::Duration;
//! use isolation::{Model, Step::{Read, Write}, Transaction, check_lists};
//!
//! let ms = Duration::from_millis;
//! let history = [
//!     Transaction::committed(1, ms(0), ms(10), vec![Read("x", vec![]), Write("y", 1)]),
//!     Transaction::committed(2, ms(5), ms(15), vec![Read("y", vec![]), Write("x", 1)]),
//! ];
//! let report = check_lists(&history)?;
//! assert!(!report.allows(Model::Serializable), "one transaction must see the other's write");
//! assert!(report.allows(Model::SnapshotIsolation), "this is write skew");
//! # Ok::<(), isolation::NotUnique>(())
//! ```
//!
//! # Lists or registers
//!
//! The checker supports two kinds of objects. **Prefer lists**, which transactions append to and read in full
//! ([`check_lists`]). Each read reveals the order of all earlier writes, so almost every anomaly is detected.
//! With registers, a write replaces the old value ([`check_registers`]). The order of two writes must then be
//! inferred from their readers' other observations and from timestamps, so fewer anomalies are detected.
//! Neither check produces false positives.
//!
//! In both cases, the test must **never write the same value to the same object twice**, so that each value
//! identifies its writer. For example, generate values with a counter.
//!
//! # What to record
//!
//! - **Committed transactions**, with their read results and their invocation and response times. All clients
//!   must use the same clock.
//! - **Aborted transactions**, which definitely had no effect. No other transaction may see their writes.
//! - **Transactions with an unknown outcome**, for example after a timeout or a broken connection. They may
//!   take effect at any time after their invocation, or never.
//!
//! # Limitations
//!
//! [`Report::allows`] means that no anomaly was found, which does not always prove that there is none. The
//! tests compare the checker with an exhaustive search on small histories, for serializability and snapshot
//! isolation, including their session and real-time variants:
//!
//! | history | serializability | snapshot isolation |
//! |---|---|---|
//! | lists where every append is read by another transaction | exact | exact |
//! | lists with appends that no other transaction reads | exact | may miss a violation |
//! | registers with one step per transaction | exact for the real-time variant | exact for the real-time variant |
//! | other register histories | may miss a violation | may miss a violation |
//!
//! A violation is missed if the order of some writes is unknown and each possible order produces a different
//! cycle. The checker does not enumerate these orders, because the problem is NP-complete (Papadimitriou,
//! 1979). For example, write skew between two transactions violates snapshot isolation if both also append to
//! the same list, but this is only detected if a transaction reads that list. Therefore, **end the test by
//! reading all lists**.
//!
//! Some models have no dedicated checks, and are only ruled out when a weaker model that they imply is ruled
//! out. These are `monotonic-view`, `monotonic-snapshot-read`, `monotonic-atomic-view`,
//! `forward-consistent-view`, `causal-cerone`, `prefix`, `parallel-snapshot-isolation` and
//! `update-serializable`. A read that sees only some of a transaction's writes is reported as G-single, which
//! does not rule out `read-atomic`. Predicate reads are not supported.
//!
//! # How it works
//!
//! Each transaction is a node in a dependency graph. An edge from T1 to T2 means that T1 must precede T2: T1
//! wrote a version that T2 overwrote (ww) or read (wr), T1 read a version that T2 overwrote (rw), or T1
//! completed before T2 started. If there is a cycle, no serial order explains what the transactions observed.
//! The cycle's edge kinds determine which [`Model`]s are ruled out.

mod anomaly;
mod components;
mod cycles;
mod graph;
mod history;
mod lists;
mod model;
mod registers;
mod report;
mod version_order;
mod versions;
mod writes;

use std::time::Duration;

pub use anomaly::{Anomaly, CycleKind, Order};
pub use lists::check_lists;
pub use model::{Model, UnknownModel};
pub use registers::check_registers;
pub use report::{Finding, Report};
pub use writes::NotUnique;

/// A transaction as observed by its client. Objects are identified by keys of type `K`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction<K, V, R> {
    /// The client that ran the transaction. A client runs one transaction at a time.
    pub client: usize,
    /// The invocation time. All times in a history must be measured from the same origin.
    pub call: Duration,
    /// The transaction's outcome.
    pub outcome: Outcome,
    /// The steps of the transaction, in order.
    pub steps: Vec<Step<K, V, R>>,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The transaction committed. The client received the response at the given time.
    Committed(Duration),
    /// The transaction definitely had no effect, and never will.
    Aborted,
    /// The transaction may take effect at any time after its invocation, or never.
    Unknown,
}

/// A read or write within a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step<K, V, R> {
    /// Appends the value to a list, or replaces the value of a register.
    Write(K, V),
    /// Reads an object and returns the given result, which is ignored unless the transaction committed.
    Read(K, R),
}

impl<K, V, R> Transaction<K, V, R> {
    /// Creates a committed transaction.
    pub const fn committed(
        client: usize,
        call: Duration,
        answer: Duration,
        steps: Vec<Step<K, V, R>>,
    ) -> Self {
        Self { client, call, outcome: Outcome::Committed(answer), steps }
    }

    /// Creates a transaction that definitely had no effect.
    pub const fn aborted(client: usize, call: Duration, steps: Vec<Step<K, V, R>>) -> Self {
        Self { client, call, outcome: Outcome::Aborted, steps }
    }

    /// Creates a transaction with an unknown outcome.
    pub const fn unknown(client: usize, call: Duration, steps: Vec<Step<K, V, R>>) -> Self {
        Self { client, call, outcome: Outcome::Unknown, steps }
    }

    /// Returns the response time of a committed transaction, clamped to the invocation time in case the
    /// client's clock went backward.
    fn answer(&self) -> Option<Duration> {
        match self.outcome {
            Outcome::Committed(answer) => Some(answer.max(self.call)),
            Outcome::Aborted | Outcome::Unknown => None,
        }
    }
}

/// Compiles the README examples as doctests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
