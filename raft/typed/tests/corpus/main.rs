//! A corpus of ordinary serde types and of changes to them, each with the outcome that the crate's rules promise.
//!
//! The test evaluates every row before it fails. With `--nocapture`, it prints one line for each row and role, so that
//! the outcomes of two builds can be compared with `diff`.
//!
//! Each distinct type instantiates the whole codec, so rows share types to keep the build fast.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod types;
mod upgrades;
mod values;

use std::fmt::Debug;

use quorate_consensus::EntryId;
use quorate_node::{BoxError, StateMachine};
use quorate_typed::{Replicated, Typed};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

#[test]
fn corpus_has_expected_outcomes() {
    let mut report = Report::default();
    values::check(&mut report);
    upgrades::check(&mut report);
    for line in &report.lines {
        println!("{line}");
    }
    let mismatches = &report.mismatches;
    assert!(mismatches.is_empty(), "{} mismatches:\n{}", mismatches.len(), mismatches.join("\n"));
}

trait Data: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static {}

impl<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static> Data for T {}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    /// The decoded value equals the original.
    Intact,
    /// The decoded value equals the row's normal form.
    Normalized,
    /// The value causes an error before it is used.
    Refused,
    /// A stored state becomes the row's new value.
    Loads,
    /// A replica stops at a stored state.
    Stops,
    /// A logged command becomes the row's new value.
    Applied,
    /// A replica halts at a logged command.
    Halts,
    /// The decoded value is not one that the row allows. No row expects this.
    SilentlyChanged,
    /// A command was admitted or a snapshot was written, but a replica cannot read it. No row expects this.
    Unreadable,
}

#[derive(Default)]
struct Report {
    lines: Vec<String>,
    mismatches: Vec<String>,
}

impl Report {
    /// `result` is the decoded value or the error, which is shown only for a mismatch.
    fn record(&mut self, row: &str, role: &str, expected: Outcome, actual: Outcome, result: &dyn Debug) {
        let mut line = format!("{row} | {role} | {actual:?}");
        if actual != expected {
            line = format!("{line} | expected {expected:?}");
            let result: String = format!("{result:?}").chars().take(160).collect();
            self.mismatches.push(format!("{line} | {result}"));
        }
        self.lines.push(line);
    }
}

/// The lists of removed fields, which a [`Holder`] selects by index.
const REMOVED: [&[&str]; 4] = [&[], &["note"], &[".note"], &["dollars"]];
const NOTHING: usize = 0;
const NOTE: usize = 1;
const TOP_LEVEL_NOTE: usize = 2;
const DOLLARS: usize = 3;

/// A state that is encoded exactly like its content.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
struct Holder<T, const LIST: usize>(T);

impl<T: Data, const LIST: usize> Replicated for Holder<T, LIST> {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    const REMOVED_FIELDS: &'static [&'static str] = REMOVED[LIST];

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}

fn snapshot<T: Data>(state: &T) -> Result<Vec<u8>, BoxError> {
    let mut bytes = Vec::new();
    Typed::new(Holder::<T, NOTHING>(state.clone())).snapshot()(&mut bytes)?;
    Ok(bytes)
}

/// Returns the state that replaces `initial`.
fn restore<T: Data, const LIST: usize>(initial: T, mut snapshot: &[u8]) -> Result<T, BoxError> {
    let mut typed = Typed::new(Holder::<T, LIST>(initial));
    typed.restore(EntryId::default(), &mut snapshot)?;
    Ok(typed.state().0.clone())
}
