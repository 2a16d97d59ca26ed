//! Writes the thread on which the state machine is called as a word.

use quorate::runtime::ApplyOn;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

const WORDS: [(ApplyOn, &str); 3] =
    [(ApplyOn::Worker, "worker"), (ApplyOn::AnyThread, "any thread"), (ApplyOn::OwnThread, "own thread")];

pub(super) fn serialize<S: Serializer>(on: &ApplyOn, serializer: S) -> Result<S::Ok, S::Error> {
    let word = WORDS.iter().find(|(known, _)| known == on).map(|(_, word)| word);
    word.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ApplyOn, D::Error> {
    let found = String::deserialize(deserializer)?;
    let on = WORDS.iter().find(|(_, word)| *word == found).map(|(on, _)| *on);
    on.ok_or_else(|| D::Error::custom("`apply_on` is `worker`, `any thread` or `own thread`"))
}
