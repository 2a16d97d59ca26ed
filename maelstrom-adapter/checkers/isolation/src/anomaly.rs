//! Isolation anomalies, named as in Adya's thesis and in Elle.

use std::fmt::{self, Display, Formatter};

/// A behavior that is impossible if transactions execute serially.
///
/// `Display` shows Elle's name, such as `G-single-realtime`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Anomaly {
    /// A transaction read a value that no transaction wrote.
    GarbageRead,
    /// A transaction read a list that contains an element twice, although the element was appended only once.
    DuplicateElements,
    /// Two transactions read the elements of a list in contradictory orders.
    IncompatibleOrder,
    /// A transaction read a value written by an aborted transaction.
    G1a,
    /// A transaction read a value that its writer overwrote, or appended to, before it committed.
    G1b,
    /// A transaction read a value that it wrote later.
    FutureRead,
    /// A read contradicts an earlier read or write in the same transaction.
    Internal,
    /// Two transactions read the same version of an object, and both overwrote it.
    LostUpdate,
    /// The dependencies between some transactions form a cycle, so they have no serial order.
    Cycle(CycleKind, Order),
}

/// The class of a dependency cycle, ordered from most to least severe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum CycleKind {
    /// Each transaction overwrote a value written by its predecessor in the cycle.
    G0,
    /// Like `G0`, but at least one transaction read a value written by its predecessor.
    G1c,
    /// Like `G1c`, but with exactly one anti-dependency: a transaction missed its successor's write.
    GSingle,
    /// Like `GSingle`, but with several anti-dependencies, no two of which are adjacent in the cycle.
    GNonadjacent,
    /// Like `GNonadjacent`, but two of the anti-dependencies are adjacent.
    G2Item,
}

/// The ordering constraint that an anomaly relies on, in addition to data dependencies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Order {
    /// Data dependencies only: the reads and writes alone are contradictory.
    Data,
    /// The order in which a client ran its transactions.
    Process,
    /// Real-time order: a transaction precedes all transactions that started after it completed.
    Realtime,
}

impl Anomaly {
    /// Returns a sentence that explains the anomaly.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::GarbageRead => "a transaction read a value that was never written",
            Self::DuplicateElements => "an element was appended once but appears in a list more than once",
            Self::IncompatibleOrder => "two reads of a list disagree on the order of its elements",
            Self::G1a => "a transaction read a value written by an aborted transaction (aborted read)",
            Self::G1b => "a transaction read another transaction's non-final write (intermediate read)",
            Self::FutureRead => "a transaction read a value before it wrote it",
            Self::Internal => "a read contradicts an earlier read or write in the same transaction",
            Self::LostUpdate => "two transactions read the same version and both overwrote it (lost update)",
            Self::Cycle(kind, _) => kind.meaning(),
        }
    }
}

impl CycleKind {
    pub(crate) const ALL: [Self; 5] = [Self::G0, Self::G1c, Self::GSingle, Self::GNonadjacent, Self::G2Item];

    const fn meaning(self) -> &'static str {
        match self {
            Self::G0 => "transactions overwrote each other's writes (write cycle)",
            Self::G1c => "transactions observed each other's writes (circular information flow)",
            Self::GSingle => "a transaction failed to observe an earlier write (read skew)",
            Self::GNonadjacent => "several transactions failed to observe earlier writes (long fork)",
            Self::G2Item => "concurrent transactions failed to observe each other's writes (write skew)",
        }
    }
}

impl Display for Anomaly {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::GarbageRead => "garbage-read",
            Self::DuplicateElements => "duplicate-elements",
            Self::IncompatibleOrder => "incompatible-order",
            Self::G1a => "G1a",
            Self::G1b => "G1b",
            Self::FutureRead => "future-read",
            Self::Internal => "internal",
            Self::LostUpdate => "lost-update",
            Self::Cycle(kind, order) => return write!(f, "{kind}{}", order.suffix()),
        })
    }
}

impl Display for CycleKind {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::G0 => "G0",
            Self::G1c => "G1c",
            Self::GSingle => "G-single",
            Self::GNonadjacent => "G-nonadjacent",
            Self::G2Item => "G2-item",
        })
    }
}

impl Order {
    pub(crate) const ALL: [Self; 3] = [Self::Data, Self::Process, Self::Realtime];

    const fn suffix(self) -> &'static str {
        match self {
            Self::Data => "",
            Self::Process => "-process",
            Self::Realtime => "-realtime",
        }
    }
}
