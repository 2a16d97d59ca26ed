//! A queue for at most one item, usually. In that case it allocates no memory.

use alloc::{boxed::Box, collections::VecDeque};
use core::fmt;

/// A first-in, first-out queue. The first item is stored in the queue itself.
///
/// A program may have thousands of nodes. When a node has its turn, none of its data are in the processor's caches, and
/// every separate allocation costs another access to main memory.
#[derive(Clone)]
pub(crate) struct SmallQueue<T> {
    /// `None` only if `rest` is empty too.
    first: Option<T>,
    #[expect(clippy::box_collection, reason = "most queues never have one, and then it takes one word")]
    rest: Option<Box<VecDeque<T>>>,
}

impl<T> SmallQueue<T> {
    pub(crate) const EMPTY: Self = Self { first: None, rest: None };

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        debug_assert!(
            self.first.is_some() || self.len() == 0,
            "the first item is missing, and {} follow",
            self.len()
        );
        self.first.is_none()
    }

    pub(crate) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.as_deref().map_or(0, VecDeque::len)
    }

    #[inline]
    pub(crate) fn front(&self) -> Option<&T> {
        self.first.as_ref()
    }

    pub(crate) fn back(&self) -> Option<&T> {
        self.rest.as_deref().and_then(VecDeque::back).or(self.first.as_ref())
    }

    #[inline]
    pub(crate) fn push_back(&mut self, item: T) {
        if self.first.is_none() {
            self.first = Some(item);
        } else {
            self.rest.get_or_insert_default().push_back(item);
        }
    }

    #[inline]
    pub(crate) fn pop_front(&mut self) -> Option<T> {
        let next = self.rest.as_deref_mut().and_then(VecDeque::pop_front);
        core::mem::replace(&mut self.first, next)
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.first = None;
        if let Some(rest) = &mut self.rest {
            rest.clear();
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.first.iter().chain(self.rest.iter().flat_map(|rest| rest.iter()))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.first.iter_mut().chain(self.rest.iter_mut().flat_map(|rest| rest.iter_mut()))
    }
}

impl<T> Default for SmallQueue<T> {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl<T: fmt::Debug> fmt::Debug for SmallQueue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_does_what_any_queue_does(steps in prop::collection::vec(prop::option::weighted(0.6, any::<u8>()), 0..60)) {
            let (mut queue, mut plain) = (SmallQueue::EMPTY, VecDeque::new());
            for step in steps {
                match step {
                    Some(item) => {
                        queue.push_back(item);
                        plain.push_back(item);
                    }
                    None => prop_assert_eq!(queue.pop_front(), plain.pop_front()),
                }
                let found = (queue.len(), queue.is_empty(), queue.front(), queue.back());
                prop_assert_eq!(found, (plain.len(), plain.is_empty(), plain.front(), plain.back()));
                prop_assert!(queue.iter().eq(&plain) && queue.clone().iter_mut().eq(plain.iter_mut()));
            }
        }
    }

    #[test]
    fn one_item_needs_no_memory_of_its_own() {
        let mut queue = SmallQueue::EMPTY;
        for item in 0..100 {
            queue.push_back(item);
            assert_eq!(queue.pop_front(), Some(item));
        }
        assert!(queue.rest.is_none());
    }
}
