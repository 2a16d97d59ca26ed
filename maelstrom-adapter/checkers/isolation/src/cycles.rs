//! Cycle search. Returns a short cycle of each kind that rules out more models than the cycles already found.
//!
//! A cycle's kind depends on how many anti-dependencies (rw) it has, and whether two of them are adjacent.
//! The search therefore tracks one extra bit per node: whether the next edge may be an anti-dependency. The
//! strongly connected components of this extended graph show in linear time whether a cycle exists.

use std::collections::HashMap;

use crate::{
    Anomaly, CycleKind, Order,
    components::Components,
    graph::{Edge, Graph, Kind},
};

/// A dependency cycle: each transaction must precede the next, and the last must precede the first.
pub(crate) struct Cycle {
    pub(crate) anomaly: Anomaly,
    pub(crate) steps: Vec<Dependency>,
}

/// A constraint that one transaction must precede another.
#[derive(Clone, Copy)]
pub(crate) struct Dependency {
    pub(crate) before: usize,
    pub(crate) after: usize,
    pub(crate) kind: Kind,
    pub(crate) version: usize,
}

/// The maximum number of edges that the search for a shorter cycle may follow.
const EDGE_BUDGET: usize = 2_000_000;

/// Returns a cycle for each [`Order`] that reveals a more severe anomaly than the weaker orders do.
pub(crate) fn cycles(graph: &Graph) -> Vec<Cycle> {
    let mut found = Vec::new();
    let mut more_severe = &CycleKind::ALL[..];
    for order in Order::ALL {
        let walk = |kind| Walk { graph, kind, order, has_inferred: kind >= CycleKind::GSingle };
        // G2-item allows every edge that the other cycle kinds allow.
        let all = walk(CycleKind::G2Item).components();
        if all.is_acyclic() {
            continue;
        }
        let search = |index: usize| Some((index, walk(more_severe[index]).shortest_cycle(&all)?));
        if let Some((index, steps)) = (0..more_severe.len()).find_map(search) {
            found.push(Cycle { anomaly: Anomaly::Cycle(more_severe[index], order), steps });
            more_severe = &more_severe[..index];
        }
    }
    found
}

/// A vertex of the extended graph: a node, plus a flag that forbids an anti-dependency as the next edge.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Vertex {
    node: usize,
    is_barred: bool,
}

impl Vertex {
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

/// A view of the graph, restricted to paths that can form cycles of one kind and order.
#[derive(Clone, Copy)]
struct Walk<'a> {
    graph: &'a Graph,
    kind: CycleKind,
    order: Order,
    /// Whether paths may use the inferred version order.
    has_inferred: bool,
}

impl<'a> Walk<'a> {
    /// Returns whether an edge counts as an anti-dependency in this order.
    fn is_anti_dependency(self, kind: Kind) -> bool {
        kind == Kind::Rw || matches!(kind, Kind::InferredRw(order) if order <= self.order)
    }

    /// Returns the edge's target, or `None` if this walk does not allow the edge.
    fn follow(self, from: Vertex, edge: &Edge) -> Option<Vertex> {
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
            // After this edge, another anti-dependency would not be adjacent, but G-single allows only one in
            // total.
            Kind::Ww | Kind::InferredWw(_) | Kind::Wr | Kind::Process | Kind::Realtime => {
                from.is_barred && self.kind == CycleKind::GSingle
            }
        };
        is_allowed.then_some(Vertex { node: edge.to, is_barred })
    }

    fn steps(self, from: Vertex) -> impl Iterator<Item = (Vertex, &'a Edge)> {
        let edges = self.graph.edges[from.node].iter();
        edges.filter_map(move |edge| Some((self.follow(from, edge)?, edge)))
    }

    fn components(self) -> Components {
        let roots = (0..self.graph.edges.len()).map(|node| Vertex::free(node).index());
        let successors = |vertex| self.steps(Vertex::of(vertex)).map(|(to, _)| to.index());
        Components::of(2 * self.graph.edges.len(), roots, successors)
    }

    /// Returns the shortest cycle of this kind, or just a short one if the search budget runs out. The graph
    /// must not contain a more severe cycle.
    ///
    /// `all` holds the components computed over every edge that the order allows.
    fn shortest_cycle(self, all: &Components) -> Option<Vec<Dependency>> {
        if self.kind == CycleKind::GSingle {
            // The inferred version order assumes that there is no G-single cycle, so a contradiction proves
            // that one exists.
            if let Some(cycle) = (Walk { kind: CycleKind::G1c, ..self }).shortest_cycle(all) {
                return Some(cycle);
            }
            let starts = self.starts_with_one_rw(all).into_iter();
            let index = |vertex: Vertex| Vertex::free(vertex.node).index();
            self.shortest_from(starts, |one, other| all.are_on_a_cycle(index(one), index(other)))
        } else {
            let own = self.components();
            let starts =
                (0..2 * self.graph.transactions).filter(|vertex| own.are_on_a_cycle(*vertex, *vertex));
            self.shortest_from(starts.map(Vertex::of), |one, other| {
                own.are_on_a_cycle(one.index(), other.index())
            })
        }
    }

    fn shortest_from(
        self,
        starts: impl Iterator<Item = Vertex>,
        in_same_component: impl Fn(Vertex, Vertex) -> bool,
    ) -> Option<Vec<Dependency>> {
        let mut shortest: Option<Vec<Dependency>> = None;
        let mut budget = EDGE_BUDGET;
        for start in starts {
            let length = shortest.as_ref().map_or(usize::MAX, Vec::len);
            if length == 2 || budget == 0 {
                break;
            }
            shortest = self.cycle_from(start, length, &mut budget, &in_same_component).or(shortest);
        }
        shortest
    }

    /// Returns the shortest cycle through `start`, if it has fewer than `limit` dependencies.
    fn cycle_from(
        self,
        start: Vertex,
        limit: usize,
        budget: &mut usize,
        in_same_component: impl Fn(Vertex, Vertex) -> bool,
    ) -> Option<Vec<Dependency>> {
        let goal = Vertex { is_barred: start.is_barred || self.kind == CycleKind::GSingle, ..start };
        let mut came_from = HashMap::<Vertex, (Vertex, &Edge)>::new();
        let mut level = vec![(start, None)];
        for _ in 0..limit {
            let mut next_level = Vec::new();
            while let Some((vertex, step)) = level.pop() {
                if let Some(step) = step {
                    if came_from.contains_key(&vertex) {
                        continue;
                    }
                    came_from.insert(vertex, step);
                    if vertex == goal {
                        return Some(self.dependencies(start, goal, &came_from));
                    }
                }
                for (to, edge) in self.steps(vertex).filter(|(to, _)| in_same_component(start, *to)) {
                    *budget = budget.saturating_sub(1);
                    // An edge out of a hub does not count as a dependency.
                    let reached = if edge.kind == Kind::Onwards { &mut level } else { &mut next_level };
                    reached.push((to, Some((vertex, edge))));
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
        start: Vertex,
        goal: Vertex,
        came_from: &HashMap<Vertex, (Vertex, &Edge)>,
    ) -> Vec<Dependency> {
        let mut dependencies = Vec::new();
        let (mut vertex, mut after) = (goal, goal.node);
        while let Some((from, edge)) = came_from.get(&vertex) {
            if edge.kind != Kind::Onwards {
                let Edge { kind, version, .. } = **edge;
                dependencies.push(Dependency { before: from.node, after, kind, version });
                after = from.node;
            }
            vertex = *from;
            if vertex == start {
                break;
            }
        }
        dependencies.reverse();
        dependencies
    }

    /// Returns start vertices of cycles with exactly one anti-dependency. Assumes that every cycle has at
    /// least one.
    ///
    /// Computes reachability for 64 transactions at a time, to check whether an anti-dependency's target
    /// leads back to its source through other dependencies.
    fn starts_with_one_rw(self, all: &Components) -> Vec<Vertex> {
        let others = Walk { kind: CycleKind::G1c, ..self };
        let topological: Vec<_> =
            others.components().reverse_topological.into_iter().rev().map(Vertex::of).collect();
        let in_same_component =
            |one, other| all.are_on_a_cycle(Vertex::free(one).index(), Vertex::free(other).index());
        let anti_dependencies = |node: usize| {
            let edges = self.graph.edges[node].iter();
            edges.filter(move |edge| self.is_anti_dependency(edge.kind) && in_same_component(node, edge.to))
        };
        let sources: Vec<_> =
            (0..self.graph.transactions).filter(|node| anti_dependencies(*node).next().is_some()).collect();
        let mut starts = Vec::new();
        for batch in sources.chunks(64) {
            let mut reached_from = vec![0_u64; self.graph.edges.len()];
            let bits = || batch.iter().enumerate().map(|(bit, node)| (1 << bit, *node));
            for (bit, node) in bits() {
                for edge in anti_dependencies(node) {
                    reached_from[edge.to] |= bit;
                }
            }
            for vertex in &topological {
                let reached = reached_from[vertex.node];
                if reached != 0 {
                    let next =
                        others.steps(*vertex).filter(|(to, _)| in_same_component(vertex.node, to.node));
                    for (to, _) in next {
                        reached_from[to.node] |= reached;
                    }
                }
            }
            starts.extend(bits().filter(|(bit, node)| reached_from[*node] & bit != 0).map(|(_, node)| node));
            if !starts.is_empty() {
                break;
            }
        }
        starts.into_iter().map(Vertex::free).collect()
    }
}
