//! Finds **isolation anomalies** in a history of transactions, and tells which consistency models they
//! exclude.
//!
//! Run clients against a database, record what each transaction reads and writes, and check the history. The
//! checker finds the anomalies of Adya ("Weak Consistency", 1999) with the method and the names of Elle
//! (Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations", 2020). If
//! there are no anomalies, it takes linear time.
//!
//! In this example there are two transactions on two lists. Each appends to one of them, and reads the other
//! one as empty:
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
//! assert!(!report.allows(Model::Serializable), "whichever is first, the other one must see what it wrote");
//! assert!(report.allows(Model::SnapshotIsolation), "this is write skew");
//! # Ok::<(), isolation::NotUnique>(())
//! ```
//!
//! # Lists or registers
//!
//! Two kinds of objects can be checked. **Prefer lists**: a transaction appends to a list, and reads the
//! whole list ([`check_lists`]). Each read shows all earlier writes in their order, so almost every anomaly
//! is found. With registers, a write replaces the old value ([`check_registers`]). The order of two writes
//! must then be inferred from what else their readers saw, and from the clock, so fewer anomalies are found.
//! There are no false alarms with either kind.
//!
//! In both cases, the test must **never write the same value to the same object twice**, so that each read
//! shows which transaction wrote the value. For example, use a counter.
//!
//! # What to record
//!
//! - **Committed transactions** with the results of their reads, and the times of their call and of their
//!   answer. All clients must use the same clock.
//! - **Aborted transactions**, which certainly had no effect. No other transaction may see their writes.
//! - **Transactions with an unknown outcome**, for example after a timeout or a broken connection. They may
//!   take effect at any time after their call, or never.
//!
//! # What it cannot see
//!
//! [`Report::allows`] means that no anomaly was found, which is not always a proof that there is none. The
//! tests compare it with a search of all executions of small histories, for serializability and snapshot
//! isolation, each also with the order of clients and with real time. These are the cases:
//!
//! | history | serializability | snapshot isolation |
//! |---|---|---|
//! | lists, and another transaction has read each append | exact | exact |
//! | lists with appends that no other transaction has read | exact | may miss a violation |
//! | registers, with one step in each transaction | exact with real time | exact with real time |
//! | other histories of registers | may miss a violation | may miss a violation |
//!
//! A violation is missed if the order of some writes is unknown, and each possible order leads to another
//! cycle. The checker does not try these orders, because the problem is NP-complete (Papadimitriou, 1979).
//! For example, a write skew between two transactions violates snapshot isolation if both also append to the
//! same list. This is only found if a transaction reads that list. So **end the test with a read of all
//! lists**.
//!
//! Some models have no anomalies of their own here, and are only ruled out together with a weaker one that
//! they include. These are `monotonic-view`, `monotonic-snapshot-read`, `monotonic-atomic-view`,
//! `forward-consistent-view`, `causal-cerone`, `prefix`, `parallel-snapshot-isolation` and
//! `update-serializable`. A read that sees only some writes of a transaction is reported as G-single, which
//! does not rule out `read-atomic`. Reads with predicates are not supported.
//!
//! # How it works
//!
//! Each transaction is a node of a graph. An edge from one transaction to another means that the first must
//! come before the second: it wrote what the second one overwrote (ww) or read (wr), it read what the second
//! one overwrote (rw), or it ended before the second one began. If there is a cycle, no order of the
//! transactions explains what they saw. The kinds of its edges decide which [`Model`]s are excluded.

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

/// One transaction, as its client saw it. The objects have keys of type `K`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction<K, V, R> {
    /// The client that ran it. A client runs one transaction at a time.
    pub client: usize,
    /// When it was called. All transactions must use the same starting point.
    pub call: Duration,
    /// How it ended.
    pub outcome: Outcome,
    /// The steps of the transaction, in order.
    pub steps: Vec<Step<K, V, R>>,
}

/// How a transaction ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It has taken effect. The client learned this at the given time.
    Committed(Duration),
    /// It certainly had no effect, and never will.
    Aborted,
    /// The outcome is unknown. It may take effect at any time after its call, or never.
    Unknown,
}

/// A step of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step<K, V, R> {
    /// Appends the value to a list, or replaces the value of a register.
    Write(K, V),
    /// Reads an object, with this result. The result only matters if the transaction has committed.
    Read(K, R),
}

impl<K, V, R> Transaction<K, V, R> {
    /// Creates a transaction that has taken effect.
    pub const fn committed(
        client: usize,
        call: Duration,
        answer: Duration,
        steps: Vec<Step<K, V, R>>,
    ) -> Self {
        Self { client, call, outcome: Outcome::Committed(answer), steps }
    }

    /// Creates a transaction that certainly had no effect.
    pub const fn aborted(client: usize, call: Duration, steps: Vec<Step<K, V, R>>) -> Self {
        Self { client, call, outcome: Outcome::Aborted, steps }
    }

    /// Creates a transaction with an unknown outcome.
    pub const fn unknown(client: usize, call: Duration, steps: Vec<Step<K, V, R>>) -> Self {
        Self { client, call, outcome: Outcome::Unknown, steps }
    }

    /// Returns when the client learned that the transaction had committed. If the client's clock went back,
    /// this is the time of the call.
    fn answer(&self) -> Option<Duration> {
        match self.outcome {
            Outcome::Committed(answer) => Some(answer.max(self.call)),
            Outcome::Aborted | Outcome::Unknown => None,
        }
    }
}

/// Compiles the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
