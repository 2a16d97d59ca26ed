//! The anomalies, with the names that Adya and Elle use.

use std::fmt::{self, Display, Formatter};

/// Something that cannot happen if transactions run one after another.
///
/// `Display` shows Elle's name, such as `G-single-realtime`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Anomaly {
    /// A transaction read a value that no transaction wrote.
    GarbageRead,
    /// A transaction read a list that has the same element twice, although it was appended once.
    DuplicateElements,
    /// Two transactions read the elements of a list in contradictory orders.
    IncompatibleOrder,
    /// A transaction read what an aborted transaction had written.
    G1a,
    /// A transaction read a value that its writer overwrote, or appended to, before it committed.
    G1b,
    /// A transaction read a value that it wrote later.
    FutureRead,
    /// A read contradicts what the same transaction had read or written before.
    Internal,
    /// Two transactions read the same version of an object, and both replaced it.
    LostUpdate,
    /// The dependencies of some transactions form a cycle, so each of them should have come before the
    /// others.
    Cycle(CycleKind, Order),
}

/// How the transactions of a cycle depend on each other. The most serious kind comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum CycleKind {
    /// Each transaction overwrote what the one before it had written.
    G0,
    /// Like `G0`, and at least one transaction read what the one before it had written.
    G1c,
    /// Like `G1c`, and exactly one transaction did not see what the next one wrote.
    GSingle,
    /// Like `GSingle`, but several transactions did not see what the next one wrote. No two of them are
    /// adjacent in the cycle.
    GNonadjacent,
    /// Like `GNonadjacent`, but two of these transactions are adjacent.
    G2Item,
}

/// The information that an anomaly depends on, in addition to the data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Order {
    /// None: the reads and writes contradict each other.
    Data,
    /// The order in which a client ran its transactions.
    Process,
    /// The clock: if a transaction ended before another one began, it comes first.
    Realtime,
}

impl Anomaly {
    /// Returns a sentence that explains the anomaly.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::GarbageRead => "a transaction read a value that nobody wrote",
            Self::DuplicateElements => {
                "an element stands in a list more than once, though it was appended once"
            }
            Self::IncompatibleOrder => "a list was read in two orders that contradict each other",
            Self::G1a => "a transaction read what an aborted transaction had written (aborted read)",
            Self::G1b => "a transaction read what another had written only for a moment (intermediate read)",
            Self::FutureRead => "a transaction read a value before it wrote it",
            Self::Internal => "a read does not fit what the same transaction had read or written before",
            Self::LostUpdate => "two transactions read the same version and both replaced it (lost update)",
            Self::Cycle(kind, _) => kind.meaning(),
        }
    }
}

impl CycleKind {
    pub(crate) const ALL: [Self; 5] = [Self::G0, Self::G1c, Self::GSingle, Self::GNonadjacent, Self::G2Item];

    const fn meaning(self) -> &'static str {
        match self {
            Self::G0 => "transactions overwrote each other in a circle (write cycle)",
            Self::G1c => "transactions saw each other's writes in a circle (circular information flow)",
            Self::GSingle => "a transaction saw a state that misses an earlier write (read skew)",
            Self::GNonadjacent => "several transactions saw states that miss earlier writes (long fork)",
            Self::G2Item => "transactions did not see what the others wrote at the same time (write skew)",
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
