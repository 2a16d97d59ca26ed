//! Decides whether a small history satisfies a model by trying every execution. It knows nothing about graphs
//! or anomalies.
//!
//! In an execution, transactions commit serially. Each reads from a snapshot, which is the state after an
//! earlier commit. A transaction cannot commit if an object that it writes was modified since its snapshot.
//! Under serializability, the snapshot is always the latest state.

use isolation::{
    Model, Outcome,
    Step::{Read, Write},
};

use crate::{
    OnLists,
    database::{State, run},
};

/// The models that the brute-force search supports.
pub(crate) const MODELS: [Model; 6] = [
    Model::Serializable,
    Model::StrongSessionSerializable,
    Model::StrictSerializable,
    Model::SnapshotIsolation,
    Model::StrongSessionSnapshotIsolation,
    Model::StrongSnapshotIsolation,
];

/// The object type, which determines how much of a list a read returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Objects {
    Lists,
    /// A read returns only the last element.
    Registers,
}

/// Returns whether some execution of all committed transactions, plus any subset of the indeterminate ones,
/// explains all reads.
pub(crate) fn is_possible(history: &[OnLists], objects: Objects, model: Model) -> bool {
    let [has_snapshots, by_client, by_clock] = [
        !model.includes(Model::Serializable),
        model.includes(Model::StrongSessionReadCommitted),
        model.includes(Model::StrongReadCommitted),
    ];
    let (order, states) = (Vec::new(), vec![State::new()]);
    Execution { history, objects, has_snapshots, by_client, by_clock, order, states }.can_be_completed()
}

struct Execution<'a> {
    history: &'a [OnLists],
    objects: Objects,
    has_snapshots: bool,
    by_client: bool,
    by_clock: bool,
    /// The transactions that have committed so far.
    order: Vec<usize>,
    /// The state before the first commit, and after each one.
    states: Vec<State>,
}

impl Execution<'_> {
    fn can_be_completed(&mut self) -> bool {
        let left: Vec<_> = (0..self.history.len()).filter(|index| !self.order.contains(index)).collect();
        if !left.iter().any(|index| matches!(self.history[*index].outcome, Outcome::Committed(_))) {
            return true;
        }
        left.into_iter().any(|next| {
            let latest = self.order.len();
            let oldest = if self.has_snapshots { 0 } else { latest };
            if !(oldest..=latest).any(|snapshot| self.can_commit(&self.history[next], snapshot)) {
                return false;
            }
            let mut state = self.states[latest].clone();
            run(&mut state, &mut self.history[next].steps.clone());
            self.order.push(next);
            self.states.push(state);
            let is_complete = self.can_be_completed();
            self.order.pop();
            self.states.pop();
            is_complete
        })
    }

    /// Returns whether a transaction can commit next if it reads the state after `snapshot` commits.
    fn can_commit(&self, transaction: &OnLists, snapshot: usize) -> bool {
        let (seen, concurrent) = self.order.split_at(snapshot);
        let must_see = |other: &OnLists| {
            let has_ended =
                matches!(other.outcome, Outcome::Committed(end) if end.max(other.call) < transaction.call);
            has_ended && (self.by_clock || self.by_client && other.client == transaction.client)
        };
        let conflicts = |other: &usize| {
            written(&self.history[*other]).any(|key| written(transaction).any(|own| own == key))
        };
        transaction.outcome != Outcome::Aborted
            && self.history.iter().enumerate().all(|(index, other)| !must_see(other) || seen.contains(&index))
            && !concurrent.iter().any(conflicts)
            && (transaction.outcome == Outcome::Unknown || self.explains(transaction, snapshot))
    }

    fn explains(&self, transaction: &OnLists, snapshot: usize) -> bool {
        let mut expected = transaction.steps.clone();
        run(&mut self.states[snapshot].clone(), &mut expected);
        expected.iter().zip(&transaction.steps).all(|steps| match (steps, self.objects) {
            ((Read(_, expected), Read(_, seen)), Objects::Registers) => expected.last() == seen.last(),
            ((expected, step), _) => expected == step,
        })
    }
}

fn written(transaction: &OnLists) -> impl Iterator<Item = char> {
    transaction.steps.iter().filter_map(|step| if let Write(key, _) = step { Some(*key) } else { None })
}
