//! Tests the checker on anomalies from the literature, and against reference implementations on random
//! histories.

#![expect(clippy::unwrap_used, reason = "a test should fail immediately if an assumption is wrong")]

mod brute_force;
mod database;
mod definition;
mod lists;
mod models;
mod random;
mod registers;

use std::time::Duration;

use isolation::{Outcome, Report, Step, Transaction};

/// A transaction on lists, whose keys are letters.
type OnLists = Transaction<char, u32, Vec<u32>>;
type OnRegisters = Transaction<char, u32, Option<u32>>;

const fn ms(time: u64) -> Duration {
    Duration::from_millis(time)
}

/// Returns a history of concurrent transactions, each from a different client.
fn concurrently<R>(
    transactions: impl IntoIterator<Item = Vec<Step<char, u32, R>>>,
) -> Vec<Transaction<char, u32, R>> {
    let transactions = transactions.into_iter().enumerate();
    transactions.map(|(client, steps)| Transaction::committed(client, ms(0), ms(10), steps)).collect()
}

/// Returns a history of sequential transactions, each from a different client.
fn sequentially<R>(
    transactions: impl IntoIterator<Item = Vec<Step<char, u32, R>>>,
) -> Vec<Transaction<char, u32, R>> {
    let mut history = concurrently(transactions);
    for (transaction, turn) in history.iter_mut().zip(0..) {
        transaction.call = ms(10 * turn + 1);
        transaction.outcome = Outcome::Committed(ms(10 * turn + 9));
    }
    history
}

/// Returns the names of all anomalies that were found.
fn names(report: &Report) -> Vec<String> {
    report.findings().iter().map(|finding| finding.anomaly.to_string()).collect()
}

/// A deterministic pseudorandom number generator.
struct Random(u64);

impl Random {
    /// Returns a number below `end`.
    fn below(&mut self, end: u64) -> u64 {
        // Knuth's linear congruential generator. Use the high bits, which are the most random.
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}
