//! Tracks the operations that are not linearized yet.

/// An ordered subset of the indices `0..length`.
///
/// Implemented as a doubly linked list ("dancing links"), so removing or restoring an index takes constant
/// time. Indices must be restored in reverse order of removal, as a backtracking search naturally does.
pub(super) struct Remaining {
    /// Each index's successor. The list is circular, and the last entry is a sentinel.
    next: Vec<usize>,
    /// Each index's predecessor.
    previous: Vec<usize>,
}

impl Remaining {
    /// Creates the list of all indices below `length`.
    pub(super) fn new(length: usize) -> Self {
        let next = (1..=length).chain([0]).collect();
        let previous = std::iter::once(length).chain(0..length).collect();
        Self { next, previous }
    }

    pub(super) fn first(&self) -> Option<usize> {
        self.after(self.end())
    }

    /// Returns the index after `index`.
    pub(super) fn after(&self, index: usize) -> Option<usize> {
        Some(self.next[index]).filter(|next| *next != self.end())
    }

    /// Returns all indices in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        std::iter::successors(self.first(), |index| self.after(*index))
    }

    pub(super) fn take_out(&mut self, index: usize) {
        let (previous, next) = (self.previous[index], self.next[index]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    /// Restores the most recently removed index.
    pub(super) fn put_back(&mut self, index: usize) {
        let (previous, next) = (self.previous[index], self.next[index]);
        self.next[previous] = index;
        self.previous[next] = index;
    }

    /// Returns the sentinel's index.
    fn end(&self) -> usize {
        self.next.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_back_restores_the_original_order() {
        let mut remaining = Remaining::new(5);
        let indices = |remaining: &Remaining| remaining.iter().collect::<Vec<_>>();
        [0, 3, 2].into_iter().for_each(|index| remaining.take_out(index));
        assert_eq!(indices(&remaining), [1, 4]);
        assert_eq!(remaining.after(1), Some(4));
        remaining.put_back(2);
        assert_eq!(indices(&remaining), [1, 2, 4]);
        [3, 0].into_iter().for_each(|index| remaining.put_back(index));
        assert_eq!(indices(&remaining), [0, 1, 2, 3, 4]);
        assert_eq!(Remaining::new(0).first(), None);
    }
}
