//! The transaction dependency graph.
//!
//! The graph's size is linear in the history length, although the number of ordered pairs can be quadratic:
//! for example, each transaction precedes all that started after it completed. Many-to-many dependencies are
//! therefore routed through auxiliary nodes called **hubs**. An edge into a hub carries the dependency kind.
//! An edge out of a hub has no meaning of its own.

use std::{collections::BTreeMap, time::Duration};

use crate::{Order, Outcome, Transaction};

/// The reason why an edge's source transaction must precede its target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// The source wrote a version that the target overwrote.
    Ww,
    /// The source wrote a version that the target read.
    Wr,
    /// The source read a version that the target overwrote.
    Rw,
    /// Like `Ww`, but the version order is inferred. The edge is valid unless there is a G-single cycle under
    /// the given [`Order`].
    InferredWw(Order),
    /// Like `Rw`, but the version order is inferred, as for `InferredWw`.
    InferredRw(Order),
    /// One client ran the source before the target.
    Process,
    /// The source completed before the target started.
    Realtime,
    /// An edge out of a hub, which is not a dependency itself.
    Onwards,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Edge {
    pub(crate) to: usize,
    pub(crate) kind: Kind,
    /// The version that causes the dependency, if any.
    pub(crate) version: usize,
}

/// A graph whose nodes are indices: first the transactions in history order, then the hubs.
pub(crate) struct Graph {
    pub(crate) transactions: usize,
    /// Each node's outgoing edges.
    pub(crate) edges: Vec<Vec<Edge>>,
}

impl Graph {
    pub(crate) fn new(transactions: usize) -> Self {
        Self { transactions, edges: vec![Vec::new(); transactions] }
    }

    pub(crate) fn link(&mut self, from: usize, to: usize, kind: Kind, version: usize) {
        if from != to {
            self.edges[from].push(Edge { to, kind, version });
        }
    }

    /// Creates one hub per target, from which that target and all later ones are reachable.
    fn chain(&mut self, targets: &[usize]) -> Vec<usize> {
        let first = self.edges.len();
        for (hub, target) in (first..).zip(targets) {
            let onwards = |to| Edge { to, kind: Kind::Onwards, version: 0 };
            self.edges.push(vec![onwards(*target), onwards(hub + 1)]);
        }
        if let Some(last) = self.edges[first..].last_mut() {
            last.pop();
        }
        (first..self.edges.len()).collect()
    }

    /// Adds edges from each source to all targets except itself.
    pub(crate) fn link_to_others(
        &mut self,
        sources: impl Iterator<Item = (usize, Kind)>,
        mut targets: Vec<usize>,
        version: usize,
    ) {
        targets.sort_unstable();
        targets.dedup();
        if let [target] = targets[..] {
            for (source, kind) in sources {
                self.link(source, target, kind, version);
            }
            return;
        }
        let upwards = self.chain(&targets);
        let reversed: Vec<_> = targets.iter().rev().copied().collect();
        let downwards = self.chain(&reversed);
        for (source, kind) in sources {
            let (above, below) = match targets.binary_search(&source) {
                Ok(own) => (own + 1, targets.len() - own),
                Err(_) => (0, targets.len()),
            };
            for hub in [upwards.get(above), downwards.get(below)].into_iter().flatten() {
                self.link(source, *hub, kind, version);
            }
        }
    }

    /// Adds edges from each committed transaction to its client's later transactions, and to all transactions
    /// that started after it completed.
    pub(crate) fn link_by_time<K, V, R>(&mut self, history: &[Transaction<K, V, R>]) {
        let is_there = |index: &usize| history[*index].outcome != Outcome::Aborted;
        let mut by_call: Vec<_> = (0..history.len()).filter(is_there).collect();
        by_call.sort_by_key(|index| history[*index].call);

        let hubs = self.chain(&by_call);
        for (index, answer) in answers(history) {
            let later = by_call.partition_point(|other| history[*other].call <= answer);
            if let Some(hub) = hubs.get(later) {
                self.link(index, *hub, Kind::Realtime, 0);
            }
        }

        let mut by_client = BTreeMap::<usize, Vec<usize>>::new();
        for index in by_call {
            by_client.entry(history[index].client).or_default().push(index);
        }
        for own in by_client.values() {
            let hubs = self.chain(own);
            for (index, hub) in own.iter().zip(hubs.iter().skip(1)) {
                if history[*index].answer().is_some() {
                    self.link(*index, *hub, Kind::Process, 0);
                }
            }
        }
    }
}

fn answers<K, V, R>(history: &[Transaction<K, V, R>]) -> impl Iterator<Item = (usize, Duration)> {
    history.iter().enumerate().filter_map(|(index, transaction)| Some((index, transaction.answer()?)))
}
