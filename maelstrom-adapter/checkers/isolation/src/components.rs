//! Finds the nodes of a graph that are on cycles: its strongly connected components, in linear time.

/// The result of [`Components::of`]. The nodes of the graph are called places here, and are numbers.
pub(crate) struct Components {
    /// The component of each place, or `None` if it is not on a cycle.
    component: Vec<Option<usize>>,
    /// All places that were reached, in reverse topological order: unless there are cycles, each place comes
    /// after those that it leads to.
    pub(crate) last_first: Vec<usize>,
}

impl Components {
    /// Searches a graph with `count` places, beginning at `roots`. No place may lead to itself.
    ///
    /// This is Tarjan's algorithm, without recursion.
    pub(crate) fn of<I: Iterator<Item = usize>>(
        count: usize,
        roots: impl Iterator<Item = usize>,
        successors: impl Fn(usize) -> I,
    ) -> Self {
        let mut found = Self { component: vec![None; count], last_first: Vec::new() };
        // The time when each place was discovered, and the earliest discovered place that it leads to. 0
        // means that it was not discovered yet.
        let (mut discovered, mut earliest) = (vec![0_usize; count], vec![0_usize; count]);
        let (mut open, mut is_open) = (Vec::new(), vec![false; count]);
        let mut clock = 0;
        for root in roots {
            let mut path = vec![(root, None)];
            while let Some((place, left)) = path.last_mut() {
                let place = *place;
                if left.is_none() {
                    if discovered[place] != 0 {
                        break; // this root was already reached from an earlier one
                    }
                    clock += 1;
                    (discovered[place], earliest[place], is_open[place]) = (clock, clock, true);
                    open.push(place);
                }
                match left.get_or_insert_with(|| successors(place)).next() {
                    Some(to) if discovered[to] == 0 => path.push((to, None)),
                    Some(to) if is_open[to] => earliest[place] = earliest[place].min(discovered[to]),
                    Some(_) => {}
                    None => {
                        path.pop();
                        if let Some((parent, _)) = path.last() {
                            earliest[*parent] = earliest[*parent].min(earliest[place]);
                        }
                        if earliest[place] == discovered[place] {
                            found.close(place, &mut open, &mut is_open);
                        }
                    }
                }
            }
        }
        found
    }

    /// Makes one component of all places that were opened since `first`.
    fn close(&mut self, first: usize, open: &mut Vec<usize>, is_open: &mut [bool]) {
        let start = open.iter().rposition(|place| *place == first).unwrap_or_default();
        let is_cycle = open.len() - start > 1;
        for place in open.drain(start..) {
            is_open[place] = false;
            self.component[place] = is_cycle.then_some(first);
            self.last_first.push(place);
        }
    }

    pub(crate) fn is_acyclic(&self) -> bool {
        self.component.iter().all(Option::is_none)
    }

    /// Returns whether both places are on the same cycle.
    pub(crate) fn are_on_a_cycle(&self, one: usize, other: usize) -> bool {
        self.component[one].is_some() && self.component[one] == self.component[other]
    }
}
