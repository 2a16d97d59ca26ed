//! Key selection. A key is replaced after a fixed number of writes, which keeps its history short enough to
//! check.

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;

/// Key selection options.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyOptions {
    /// The number of concurrently active keys.
    pub(crate) count: usize,
    /// The maximum number of writes to a key.
    pub(crate) writes_max: u32,
}

/// The set of active keys.
pub(crate) struct Keys {
    options: KeyOptions,
    /// `(key, write count)` pairs.
    used: Vec<(u32, u32)>,
    next: u32,
}

impl Keys {
    pub(crate) fn new(options: KeyOptions) -> Self {
        let mut keys = Self { options, used: Vec::new(), next: 0 };
        keys.used.resize_with(options.count, || (0, 0));
        (0..options.count).for_each(|place| keys.renew(place));
        keys
    }

    fn renew(&mut self, place: usize) {
        self.used[place] = (self.next, 0);
        self.next += 1;
    }

    /// Picks a random slot. Each slot is half as likely as the previous one.
    fn place(&self, random: &mut Pcg64Mcg) -> usize {
        let heads = std::iter::repeat_with(|| random.random_bool(0.5)).take_while(|is_head| *is_head);
        heads.take(self.used.len() - 1).count()
    }

    /// Returns a key to read.
    pub(crate) fn read(&self, random: &mut Pcg64Mcg) -> u32 {
        self.used[self.place(random)].0
    }

    /// Returns a key to write and a value that is unique for that key.
    pub(crate) fn write(&mut self, random: &mut Pcg64Mcg) -> (u32, u32) {
        let place = self.place(random);
        let (key, writes) = &mut self.used[place];
        *writes += 1;
        let write = (*key, *writes);
        if *writes >= self.options.writes_max {
            self.renew(place);
        }
        write
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn keys_get_each_value_once_and_are_replaced() {
        let mut random = Pcg64Mcg::seed_from_u64(1);
        let mut keys = Keys::new(KeyOptions { count: 4, writes_max: 5 });
        let mut values: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        for _ in 0..1000 {
            let (key, value) = keys.write(&mut random);
            values.entry(key).or_default().push(value);
            let read = keys.read(&mut random);
            assert!(keys.used.iter().any(|(key, _)| *key == read));
        }
        let full = values.values().filter(|values| **values == [1, 2, 3, 4, 5]).count();
        assert!(full >= values.len() - 4 && values.len() >= 200, "{values:?}");
    }
}
