//! The graph of all dependencies: which transaction must come before which.
//!
//! The size of the graph is linear in the length of the history, although the number of ordered pairs can be
//! quadratic. For example, each transaction comes before all others that began after its end. If many
//! transactions lead to many others, the edges go through **hubs**, which are additional nodes. An edge to a
//! hub has the kind of the dependency. An edge from a hub has no meaning of its own.

use std::{collections::BTreeMap, time::Duration};

use crate::{Order, Outcome, Transaction};

/// Why one transaction must come before another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// It wrote a version that the other replaced.
    Ww,
    /// It wrote a version that the other read.
    Wr,
    /// It read a version that the other replaced.
    Rw,
    /// Like `Ww`, but the order of the two versions is inferred. It holds unless there is a G-single cycle of
    /// this order.
    InferredWw(Order),
    /// The same for `Rw`.
    InferredRw(Order),
    /// The same client ran it earlier.
    Process,
    /// It ended before the other began.
    Realtime,
    /// An edge from a hub, without a reason of its own.
    Onwards,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Edge {
    pub(crate) to: usize,
    pub(crate) kind: Kind,
    /// The version that the dependency is about, if there is one.
    pub(crate) version: usize,
}

/// The nodes are numbers: first the transactions in the order of the history, and then the hubs.
pub(crate) struct Graph {
    pub(crate) transactions: usize,
    /// The edges that begin at each node.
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

    /// Creates a hub for each target. It leads to this target and all later ones.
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
            sources.for_each(|(source, kind)| self.link(source, target, kind, version));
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

    /// Adds edges from each committed transaction to the later ones of its client, and to all that began
    /// after its end.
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
