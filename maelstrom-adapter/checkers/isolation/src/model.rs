//! Consistency models, the anomalies they forbid, and the weaker models they imply.
//!
//! The hierarchy is the same as Elle's. It combines the levels of Adya ("Weak Consistency", 1999), of Bailis
//! et al. ("Highly Available Transactions", 2013) and of Cerone et al. ("A Framework for Transactional
//! Consistency Models with Atomic Visibility", 2015).

use std::{
    error::Error,
    fmt::{self, Debug, Display, Formatter},
    str::FromStr,
};

use crate::{
    Anomaly::{
        self, Cycle, DuplicateElements, FutureRead, G1a, G1b, GarbageRead, IncompatibleOrder, Internal,
        LostUpdate,
    },
    CycleKind::{G0, G1c, G2Item, GNonadjacent, GSingle},
    Order::{Data, Process, Realtime},
};

/// A consistency model: the guarantees that a database gives to concurrent transactions.
///
/// `Display` and `FromStr` use Elle's names, such as `snapshot-isolation`. `FromStr` also accepts Adya's
/// names, such as `PL-SI`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[expect(missing_docs, reason = "the names are standard in the literature")]
#[non_exhaustive]
pub enum Model {
    ReadUncommitted,
    ReadCommitted,
    CursorStability,
    MonotonicView,
    MonotonicSnapshotRead,
    MonotonicAtomicView,
    ReadAtomic,
    ConsistentView,
    ForwardConsistentView,
    CausalCerone,
    Prefix,
    Rola,
    ParallelSnapshotIsolation,
    RepeatableRead,
    UpdateSerializable,
    SnapshotIsolation,
    Serializable,
    StrongSessionReadUncommitted,
    StrongSessionReadCommitted,
    StrongSessionSnapshotIsolation,
    StrongSessionSerializable,
    StrongReadUncommitted,
    StrongReadCommitted,
    StrongSnapshotIsolation,
    StrictSerializable,
}

use Model::{
    CausalCerone, ConsistentView, CursorStability, ForwardConsistentView, MonotonicAtomicView,
    MonotonicSnapshotRead, MonotonicView, ParallelSnapshotIsolation, Prefix, ReadAtomic, ReadCommitted,
    ReadUncommitted, RepeatableRead, Rola, Serializable, SnapshotIsolation, StrictSerializable,
    StrongReadCommitted, StrongReadUncommitted, StrongSessionReadCommitted, StrongSessionReadUncommitted,
    StrongSessionSerializable, StrongSessionSnapshotIsolation, StrongSnapshotIsolation, UpdateSerializable,
};

/// A model's definition in [`TABLE`].
struct Row {
    model: Model,
    /// The display name, followed by its aliases.
    names: &'static [&'static str],
    /// The weaker models that this model implies.
    includes: &'static [Model],
    /// The anomalies forbidden beyond those inherited from `includes`. Forbidding a cycle also forbids all
    /// more severe cycles.
    forbids: &'static [Anomaly],
}

const fn row(
    model: Model,
    names: &'static [&'static str],
    includes: &'static [Model],
    forbids: &'static [Anomaly],
) -> Row {
    Row { model, names, includes, forbids }
}

/// Weaker models come before stronger ones.
#[rustfmt::skip]
static TABLE: [Row; 25] = [
    row(ReadUncommitted, &["read-uncommitted", "PL-1"], &[],
        &[Cycle(G0, Data), DuplicateElements, GarbageRead]),
    row(ReadCommitted, &["read-committed", "PL-2"], &[ReadUncommitted],
        &[Cycle(G1c, Data), G1a, G1b, FutureRead, IncompatibleOrder]),
    row(CursorStability, &["cursor-stability", "PL-CS"], &[ReadCommitted], &[LostUpdate]),
    row(MonotonicView, &["monotonic-view", "PL-2L"], &[ReadCommitted], &[]),
    row(MonotonicSnapshotRead, &["monotonic-snapshot-read", "PL-MSR"], &[ReadCommitted], &[]),
    row(MonotonicAtomicView, &["monotonic-atomic-view"], &[ReadCommitted], &[]),
    row(ReadAtomic, &["read-atomic"], &[MonotonicAtomicView], &[Internal]),
    row(ConsistentView, &["consistent-view", "PL-2+"], &[CursorStability, MonotonicView],
        &[Cycle(GSingle, Data)]),
    row(ForwardConsistentView, &["forward-consistent-view", "PL-FCV"], &[ConsistentView], &[]),
    row(CausalCerone, &["causal-cerone"], &[ReadAtomic], &[]),
    row(Prefix, &["prefix"], &[CausalCerone], &[]),
    row(Rola, &["ROLA"], &[ReadAtomic], &[LostUpdate]),
    row(ParallelSnapshotIsolation, &["parallel-snapshot-isolation"], &[CausalCerone, Rola], &[]),
    row(RepeatableRead, &["repeatable-read", "PL-2.99"], &[CursorStability, MonotonicAtomicView],
        &[Cycle(G2Item, Data)]),
    row(UpdateSerializable, &["update-serializable", "PL-3U"], &[ForwardConsistentView], &[]),
    row(SnapshotIsolation, &["snapshot-isolation", "PL-SI"],
        &[ForwardConsistentView, MonotonicSnapshotRead, ParallelSnapshotIsolation, Prefix],
        &[Cycle(GNonadjacent, Data)]),
    row(Serializable, &["serializable", "PL-3", "conflict-serializable"],
        &[RepeatableRead, SnapshotIsolation, UpdateSerializable], &[]),
    row(StrongSessionReadUncommitted, &["strong-session-read-uncommitted", "strong-session-PL-1"],
        &[ReadUncommitted], &[Cycle(G0, Process)]),
    row(StrongSessionReadCommitted, &["strong-session-read-committed", "strong-session-PL-2"],
        &[ReadCommitted, StrongSessionReadUncommitted], &[Cycle(G1c, Process)]),
    row(StrongSessionSnapshotIsolation, &["strong-session-snapshot-isolation"],
        &[SnapshotIsolation, StrongSessionReadCommitted], &[Cycle(GNonadjacent, Process)]),
    row(StrongSessionSerializable, &["strong-session-serializable"],
        &[Serializable, StrongSessionSnapshotIsolation], &[Cycle(G2Item, Process)]),
    row(StrongReadUncommitted, &["strong-read-uncommitted", "strong-PL-1"],
        &[StrongSessionReadUncommitted], &[Cycle(G0, Realtime)]),
    row(StrongReadCommitted, &["strong-read-committed", "strong-PL-2"],
        &[StrongSessionReadCommitted, StrongReadUncommitted], &[Cycle(G1c, Realtime)]),
    row(StrongSnapshotIsolation, &["strong-snapshot-isolation"],
        &[StrongSessionSnapshotIsolation, StrongReadCommitted], &[Cycle(GNonadjacent, Realtime)]),
    row(StrictSerializable, &["strict-serializable", "PL-SS", "strong-serializable"],
        &[StrongSessionSerializable, StrongSnapshotIsolation], &[Cycle(G2Item, Realtime)]),
];

impl Model {
    /// Returns all models, each after the weaker models that it implies.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|row| row.model)
    }

    fn row(self) -> &'static Row {
        // The table has the same order as the enum. A test checks this.
        &TABLE[self as usize]
    }

    /// Returns whether every database that satisfies this model also satisfies the other one.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self == other || self.row().includes.iter().any(|included| included.includes(other))
    }

    /// Returns whether this model forbids `anomaly`.
    #[must_use]
    pub fn forbids(self, anomaly: Anomaly) -> bool {
        let Row { includes, forbids, .. } = self.row();
        let is_forbidden = |forbidden: &Anomaly| match (anomaly, *forbidden) {
            (Cycle(kind, order), Cycle(mildest, most)) => kind <= mildest && order <= most,
            (anomaly, forbidden) => anomaly == forbidden,
        };
        forbids.iter().any(is_forbidden) || includes.iter().any(|included| included.forbids(anomaly))
    }
}

impl Display for Model {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.pad(self.row().names[0])
    }
}

impl FromStr for Model {
    type Err = UnknownModel;

    fn from_str(name: &str) -> Result<Self, UnknownModel> {
        let row = TABLE.iter().find(|row| row.names.iter().any(|known| known.eq_ignore_ascii_case(name)));
        row.map(|row| row.model).ok_or_else(|| UnknownModel(name.to_owned()))
    }
}

/// The error returned when parsing an unknown or non-transactional consistency model.
#[derive(Clone, PartialEq, Eq)]
pub struct UnknownModel(String);

impl Display for UnknownModel {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = TABLE.iter().map(|row| row.names[0]).collect();
        write!(
            f,
            "unknown transactional consistency model {:?}; expected one of {}",
            self.0,
            names.join(", ")
        )
    }
}

impl Debug for UnknownModel {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl Error for UnknownModel {}
