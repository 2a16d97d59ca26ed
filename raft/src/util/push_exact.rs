//! Appends to lists that usually contain one element, without allocating memory for more.
//!
//! The standard library allocates memory for four elements when the first one is added. Each group has several such
//! lists, so with thousands of groups the unused memory adds up.

use std::collections::VecDeque;

/// A list that allocates memory for only one element at first.
pub(crate) trait PushExact<T> {
    /// Appends an element. If the list had no memory yet, allocates only as much as this element needs.
    fn push_exact(&mut self, element: T);
}

impl<T> PushExact<T> for Vec<T> {
    fn push_exact(&mut self, element: T) {
        if self.capacity() == 0 {
            self.reserve_exact(1);
        }
        self.push(element);
    }
}

impl<T> PushExact<T> for VecDeque<T> {
    fn push_exact(&mut self, element: T) {
        if self.capacity() == 0 {
            self.reserve_exact(1);
        }
        self.push_back(element);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_element_takes_room_for_one() {
        let (mut list, mut queue) = (Vec::new(), VecDeque::new());
        list.push_exact(1_u64);
        queue.push_exact(1_u64);
        assert_eq!((list.capacity(), queue.capacity()), (1, 1));
        (2..=9).for_each(|element| list.push_exact(element));
        assert!(list.iter().copied().eq(1..=9));
    }
}
