//! Searches for cycles. For each kind that excludes more models than the cycles found before, it returns a
//! short one.
//!
//! The kind of a cycle depends on how many anti-dependencies (rw) it has, and whether two of them are
//! adjacent. So the search goes through the graph with one additional bit, which says whether an
//! anti-dependency may come next. Then the strongly connected components show in linear time whether there is
//! a cycle.

use std::collections::HashMap;

use crate::{
    Anomaly, CycleKind, Order,
    components::Components,
    graph::{Edge, Graph, Kind},
};

/// Transactions of which each must come before the next one, and the last one before the first.
pub(crate) struct Cycle {
    pub(crate) anomaly: Anomaly,
    pub(crate) steps: Vec<Dependency>,
}

/// One transaction must come before another.
#[derive(Clone, Copy)]
pub(crate) struct Dependency {
    pub(crate) before: usize,
    pub(crate) after: usize,
    pub(crate) kind: Kind,
    pub(crate) version: usize,
}

/// The maximum number of edges that the search for a shorter cycle may follow.
const EFFORT: usize = 2_000_000;

/// Returns a cycle for each order that shows something more serious than the orders before it.
pub(crate) fn cycles(graph: &Graph) -> Vec<Cycle> {
    let mut found = Vec::new();
    let mut graver = &CycleKind::ALL[..];
    for order in Order::ALL {
        let walk = |kind| Walk { graph, kind, order, has_inferred: kind >= CycleKind::GSingle };
        // This kind allows all edges that the others allow.
        let all = walk(CycleKind::G2Item).components();
        if all.is_acyclic() {
            continue;
        }
        let search = |index: usize| Some((index, walk(graver[index]).shortest_cycle(&all)?));
        if let Some((index, steps)) = (0..graver.len()).find_map(search) {
            found.push(Cycle { anomaly: Anomaly::Cycle(graver[index], order), steps });
            graver = &graver[..index];
        }
    }
    found
}

/// A node, with the information whether the next edge must not be an anti-dependency.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Place {
    node: usize,
    is_barred: bool,
}

impl Place {
    const fn free(node: usize) -> Self {
        Self { node, is_barred: false }
    }

    const fn of(index: usize) -> Self {
        Self { node: index / 2, is_barred: index % 2 == 1 }
    }

    const fn index(self) -> usize {
        2 * self.node + self.is_barred as usize
    }
}

/// The paths through the graph that can form cycles of one kind and order.
#[derive(Clone, Copy)]
struct Walk<'a> {
    graph: &'a Graph,
    kind: CycleKind,
    order: Order,
    /// Whether the paths may use the inferred order of versions.
    has_inferred: bool,
}

impl<'a> Walk<'a> {
    /// Returns whether an edge counts as an anti-dependency in this order.
    fn is_anti_dependency(self, kind: Kind) -> bool {
        kind == Kind::Rw || matches!(kind, Kind::InferredRw(order) if order <= self.order)
    }

    /// Returns where an edge leads, or `None` if it is not allowed here.
    fn follow(self, from: Place, edge: &Edge) -> Option<Place> {
        let is_allowed = match edge.kind {
            Kind::Ww | Kind::Onwards => true,
            Kind::InferredWw(order) => self.has_inferred && order <= self.order,
            Kind::Wr => self.kind >= CycleKind::G1c,
            Kind::Rw | Kind::InferredRw(_) => {
                self.is_anti_dependency(edge.kind) && self.kind >= CycleKind::GSingle && !from.is_barred
            }
            Kind::Process => self.order == Order::Process,
            Kind::Realtime => self.order == Order::Realtime,
        };
        let is_barred = match edge.kind {
            Kind::Onwards => from.is_barred,
            Kind::Rw | Kind::InferredRw(_) => self.kind != CycleKind::G2Item,
            // After another dependency the next anti-dependency is not adjacent, but it would still be a
            // second one.
            Kind::Ww | Kind::InferredWw(_) | Kind::Wr | Kind::Process | Kind::Realtime => {
                from.is_barred && self.kind == CycleKind::GSingle
            }
        };
        is_allowed.then_some(Place { node: edge.to, is_barred })
    }

    fn steps(self, from: Place) -> impl Iterator<Item = (Place, &'a Edge)> {
        let edges = self.graph.edges[from.node].iter();
        edges.filter_map(move |edge| Some((self.follow(from, edge)?, edge)))
    }

    fn components(self) -> Components {
        let roots = (0..self.graph.edges.len()).map(|node| Place::free(node).index());
        let successors = |place| self.steps(Place::of(place)).map(|(to, _)| to.index());
        Components::of(2 * self.graph.edges.len(), roots, successors)
    }

    /// Returns the shortest cycle of this kind, or a short one if there are very many. There must be no cycle
    /// of a more serious kind.
    ///
    /// `all` are the components with all edges of the order.
    fn shortest_cycle(self, all: &Components) -> Option<Vec<Dependency>> {
        if self.kind == CycleKind::GSingle {
            // If the inferred order contradicts itself, its assumption is wrong: there is a G-single cycle.
            if let Some(cycle) = (Walk { kind: CycleKind::G1c, ..self }).shortest_cycle(all) {
                return Some(cycle);
            }
            let starts = self.starts_with_one_rw(all).into_iter();
            let index = |place: Place| Place::free(place.node).index();
            self.shortest_from(starts, |one, other| all.are_on_a_cycle(index(one), index(other)))
        } else {
            let own = self.components();
            let starts = (0..2 * self.graph.transactions).filter(|place| own.are_on_a_cycle(*place, *place));
            self.shortest_from(starts.map(Place::of), |one, other| {
                own.are_on_a_cycle(one.index(), other.index())
            })
        }
    }

    fn shortest_from(
        self,
        starts: impl Iterator<Item = Place>,
        are_near: impl Fn(Place, Place) -> bool,
    ) -> Option<Vec<Dependency>> {
        let mut shortest: Option<Vec<Dependency>> = None;
        let mut effort = EFFORT;
        for start in starts {
            let length = shortest.as_ref().map_or(usize::MAX, Vec::len);
            if length == 2 || effort == 0 {
                break;
            }
            shortest = self.cycle_from(start, length, &mut effort, &are_near).or(shortest);
        }
        shortest
    }

    /// Returns the shortest cycle through a place, if it has fewer dependencies than `limit`.
    fn cycle_from(
        self,
        start: Place,
        limit: usize,
        effort: &mut usize,
        are_near: impl Fn(Place, Place) -> bool,
    ) -> Option<Vec<Dependency>> {
        let goal = Place { is_barred: start.is_barred || self.kind == CycleKind::GSingle, ..start };
        let mut came_from = HashMap::<Place, (Place, &Edge)>::new();
        let mut level = vec![(start, None)];
        for _ in 0..limit {
            let mut next_level = Vec::new();
            while let Some((place, step)) = level.pop() {
                if let Some(step) = step {
                    if came_from.contains_key(&place) {
                        continue;
                    }
                    came_from.insert(place, step);
                    if place == goal {
                        return Some(self.dependencies(start, goal, &came_from));
                    }
                }
                for (to, edge) in self.steps(place).filter(|(to, _)| are_near(start, *to)) {
                    *effort = effort.saturating_sub(1);
                    // An edge out of a hub does not count as a dependency.
                    let reached = if edge.kind == Kind::Onwards { &mut level } else { &mut next_level };
                    reached.push((to, Some((place, edge))));
                }
            }
            level = next_level;
            if level.is_empty() {
                return None;
            }
        }
        None
    }

    /// Returns the path from `start` to `goal`, without the hubs.
    fn dependencies(
        self,
        start: Place,
        goal: Place,
        came_from: &HashMap<Place, (Place, &Edge)>,
    ) -> Vec<Dependency> {
        let mut dependencies = Vec::new();
        let (mut place, mut after) = (goal, goal.node);
        while let Some((from, edge)) = came_from.get(&place) {
            if edge.kind != Kind::Onwards {
                let Edge { kind, version, .. } = **edge;
                dependencies.push(Dependency { before: from.node, after, kind, version });
                after = from.node;
            }
            place = *from;
            if place == start {
                break;
            }
        }
        dependencies.reverse();
        dependencies
    }

    /// Returns the places where cycles with exactly one anti-dependency begin, provided that there are no
    /// cycles without any.
    ///
    /// For 64 transactions at a time, this follows all paths, to see whether a transaction that is the target
    /// of an anti-dependency leads back to its source by other dependencies.
    fn starts_with_one_rw(self, all: &Components) -> Vec<Place> {
        let others = Walk { kind: CycleKind::G1c, ..self };
        let first_first: Vec<_> = others.components().last_first.into_iter().rev().map(Place::of).collect();
        let are_near = |one, other| all.are_on_a_cycle(Place::free(one).index(), Place::free(other).index());
        let anti_dependencies = |node: usize| {
            let edges = self.graph.edges[node].iter();
            edges.filter(move |edge| self.is_anti_dependency(edge.kind) && are_near(node, edge.to))
        };
        let sources: Vec<_> =
            (0..self.graph.transactions).filter(|node| anti_dependencies(*node).next().is_some()).collect();
        let mut starts = Vec::new();
        for batch in sources.chunks(64) {
            let mut reached_from = vec![0_u64; self.graph.edges.len()];
            let bits = || batch.iter().enumerate().map(|(bit, node)| (1 << bit, *node));
            for (bit, node) in bits() {
                anti_dependencies(node).for_each(|edge| reached_from[edge.to] |= bit);
            }
            for place in &first_first {
                let reached = reached_from[place.node];
                if reached != 0 {
                    let next = others.steps(*place).filter(|(to, _)| are_near(place.node, to.node));
                    next.for_each(|(to, _)| reached_from[to.node] |= reached);
                }
            }
            starts.extend(bits().filter(|(bit, node)| reached_from[*node] & bit != 0).map(|(_, node)| node));
            if !starts.is_empty() {
                break;
            }
        }
        starts.into_iter().map(Place::free).collect()
    }
}
