//! Test inputs: the fuzzer's corpus, mutations of it, and random bytes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use harness::replay::{self, number_from_environment};
use rand::{RngExt as _, SeedableRng};
use rand_pcg::Pcg64Mcg;

/// The corpus of one fuzz target. Each input reaches code that no other one reaches.
pub(crate) struct Inputs {
    kept: Vec<(PathBuf, Vec<u8>)>,
    /// The number of inputs is divided by this.
    cost: u64,
}

impl Inputs {
    pub(crate) fn like(target: &str) -> Self {
        let directory = repository().join("tests/fuzz/corpus").join(target);
        let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
        let mut kept: Vec<_> = files.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
        kept.sort_unstable();
        assert!(!kept.is_empty(), "the fuzzer's corpus is not where it is looked for");
        Self { kept, cost: 1 }
    }

    /// Tries fewer inputs, because each takes `cost` times as long as usual.
    pub(crate) fn with_cost(self, cost: u64) -> Self {
        Self { cost, ..self }
    }

    /// Tries the whole corpus, and then a fixed number of other inputs. `test` is a part of the name of the calling
    /// test.
    pub(crate) fn try_all(&self, test: &str, play: impl Fn(&[u8], bool)) {
        if let Some(path) = std::env::var_os("QUORATE_INPUT") {
            return play(&fs::read(repository().join(path)).unwrap(), true);
        }
        if let Some(seed) = number_from_environment("QUORATE_SEED") {
            return play(&self.made_from(seed), true);
        }
        let or_print_replay = |data: &[u8], input: &str| {
            let command = || format!("{input} cargo test -p fuzz --test from_outside {test}");
            replay::or_print_replay(command, || play(data, false));
        };
        for (path, data) in &self.kept {
            let path = path.strip_prefix(repository()).unwrap();
            or_print_replay(data, &format!("QUORATE_INPUT={}", path.display()));
        }
        let count = number_from_environment("QUORATE_CASES").unwrap_or(8_000) / self.cost;
        eprintln!("{} that the fuzzer has kept, and seeds 1..={count}", self.kept.len());
        for seed in 1..=count {
            or_print_replay(&self.made_from(seed), &format!("QUORATE_SEED={seed}"));
        }
    }

    /// Returns random bytes, or more often a combination of two inputs from the corpus, with changes.
    fn made_from(&self, seed: u64) -> Vec<u8> {
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        if random.random_ratio(1, 3) {
            let length = random.random_range(0..600);
            return (0..length).map(|_| random.random()).collect();
        }
        let mut part = |from_start: bool| {
            let (_, data) = &self.kept[random.random_range(0..self.kept.len())];
            let at = random.random_range(0..=data.len());
            if from_start { &data[..at] } else { &data[at..] }
        };
        let mut data = [part(true), part(false)].concat();
        for _ in 0..random.random_range(0..8) {
            if !data.is_empty() {
                let at = random.random_range(0..data.len());
                data[at] = random.random();
            }
        }
        data
    }
}

fn repository() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}
