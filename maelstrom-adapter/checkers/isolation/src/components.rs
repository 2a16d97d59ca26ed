//! Finds a graph's strongly connected components in linear time, to determine which vertices are on cycles.

/// The strongly connected components of a graph whose vertices are identified by index.
pub(crate) struct Components {
    /// The component of each vertex, or `None` if the vertex is not on a cycle.
    component: Vec<Option<usize>>,
    /// All reachable vertices in reverse topological order: in an acyclic graph, each vertex comes after its
    /// successors.
    pub(crate) reverse_topological: Vec<usize>,
}

impl Components {
    /// Searches a graph with `count` vertices, starting from `roots`. The graph must not have self-loops.
    ///
    /// Uses an iterative version of Tarjan's algorithm.
    pub(crate) fn of<I: Iterator<Item = usize>>(
        count: usize,
        roots: impl Iterator<Item = usize>,
        successors: impl Fn(usize) -> I,
    ) -> Self {
        let mut found = Self { component: vec![None; count], reverse_topological: Vec::new() };
        // Each vertex's discovery time and low-link (the earliest discovery time reachable from it). 0 means
        // undiscovered.
        let (mut discovered, mut earliest) = (vec![0_usize; count], vec![0_usize; count]);
        let (mut open, mut is_open) = (Vec::new(), vec![false; count]);
        let mut clock = 0;
        for root in roots {
            let mut path = vec![(root, None)];
            while let Some((vertex, left)) = path.last_mut() {
                let vertex = *vertex;
                if left.is_none() {
                    if discovered[vertex] != 0 {
                        break; // this root was already reached from an earlier one
                    }
                    clock += 1;
                    discovered[vertex] = clock;
                    earliest[vertex] = clock;
                    is_open[vertex] = true;
                    open.push(vertex);
                }
                match left.get_or_insert_with(|| successors(vertex)).next() {
                    Some(to) if discovered[to] == 0 => path.push((to, None)),
                    Some(to) if is_open[to] => earliest[vertex] = earliest[vertex].min(discovered[to]),
                    Some(_) => {}
                    None => {
                        path.pop();
                        if let Some((parent, _)) = path.last() {
                            earliest[*parent] = earliest[*parent].min(earliest[vertex]);
                        }
                        if earliest[vertex] == discovered[vertex] {
                            found.close(vertex, &mut open, &mut is_open);
                        }
                    }
                }
            }
        }
        found
    }

    /// Pops `first` and all vertices above it off the stack, as one component.
    fn close(&mut self, first: usize, open: &mut Vec<usize>, is_open: &mut [bool]) {
        let start = open.iter().rposition(|vertex| *vertex == first).unwrap_or_default();
        let is_cycle = open.len() - start > 1;
        for vertex in open.drain(start..) {
            is_open[vertex] = false;
            self.component[vertex] = is_cycle.then_some(first);
            self.reverse_topological.push(vertex);
        }
    }

    pub(crate) fn is_acyclic(&self) -> bool {
        self.component.iter().all(Option::is_none)
    }

    /// Returns whether both vertices are on the same cycle.
    pub(crate) fn are_on_a_cycle(&self, one: usize, other: usize) -> bool {
        self.component[one].is_some() && self.component[one] == self.component[other]
    }
}
