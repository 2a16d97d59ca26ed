//! Counts the nodes' error replies, so that a verdict can quote the commonest.

use std::collections::BTreeMap;
use std::fmt;

use crate::{history::Outcome, network::wire::excerpt};

/// The maximum number of distinct texts kept per request type and error code. Texts often contain keys and
/// values, so a long run has many.
const TEXTS_MAX: usize = 1000;

/// The error replies to each request type, by error code.
#[derive(Default)]
pub(crate) struct ErrorCounts {
    kinds: BTreeMap<String, BTreeMap<i64, Replies>>,
}

/// Error replies with the same code.
#[derive(Default)]
struct Replies {
    count: u64,
    texts: BTreeMap<String, u64>,
}

/// The commonest error code, with its commonest text.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommonestError {
    code: i64,
    count: u64,
    text: Option<String>,
}

impl ErrorCounts {
    /// Counts an error reply to a request of type `kind`.
    pub(crate) fn add(&mut self, kind: &str, code: i64, text: &str) {
        let replies = self.kinds.entry(kind.to_owned()).or_default().entry(code).or_default();
        replies.count += 1;
        let text = excerpt(text);
        let has_room = replies.texts.len() < TEXTS_MAX || replies.texts.contains_key(&text);
        if has_room && !text.is_empty() {
            *replies.texts.entry(text).or_default() += 1;
        }
    }

    /// Returns the commonest error among the replies to all request types.
    pub(crate) fn commonest(&self) -> Option<CommonestError> {
        self.commonest_of(|_| true)
    }

    /// Returns the commonest error among the replies to the selected request types.
    ///
    /// A missing key or a failed precondition is chosen only if there is no other error. A correct node
    /// returns both, and a node that rejects all writes has nothing else to say to a read.
    pub(crate) fn commonest_of(&self, is_selected: impl Fn(&str) -> bool) -> Option<CommonestError> {
        let mut codes: BTreeMap<i64, Replies> = BTreeMap::new();
        let selected = self.kinds.iter().filter(|(kind, _)| is_selected(kind));
        for (code, replies) in selected.flat_map(|(_, codes)| codes) {
            let sum = codes.entry(*code).or_default();
            sum.count += replies.count;
            for (text, count) in &replies.texts {
                *sum.texts.entry(text.clone()).or_default() += count;
            }
        }
        let (code, replies) = codes.into_iter().max_by_key(|(code, replies)| {
            let is_served = Outcome::<()>::Failed(*code).is_served();
            (!is_served, replies.count)
        })?;
        let text = replies.texts.into_iter().max_by_key(|(_, count)| *count).map(|(text, _)| text);
        Some(CommonestError { code, count: replies.count, text })
    }
}

impl fmt::Display for CommonestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, count, text } = self;
        let replies = if *count == 1 { "reply" } else { "replies" };
        write!(f, "the commonest error was {code} ({count} {replies})")?;
        match text {
            // Escaping keeps the verdict on one line.
            Some(text) => write!(f, ": {text:?}"),
            None => write!(f, ", without a text"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(replies: &[(&str, i64, &str, u64)]) -> ErrorCounts {
        let mut errors = ErrorCounts::default();
        for (kind, code, text, count) in replies {
            for _ in 0..*count {
                errors.add(kind, *code, text);
            }
        }
        errors
    }

    #[test]
    fn commonest_code_wins_although_its_texts_differ() {
        let errors = counted(&[
            ("read", 11, "no leader", 5),
            ("write", 12, "bad key", 2),
            ("cas", 12, "bad key", 2),
            ("cas", 12, "bad value", 3),
            ("cas", 12, "", 9),
        ]);
        let expected = r#"the commonest error was 12 (16 replies): "bad key""#;
        assert_eq!(errors.commonest().unwrap().to_string(), expected);
    }

    #[test]
    fn unmet_precondition_is_chosen_only_without_another_error() {
        let errors = counted(&[("read", 20, "no key", 9), ("cas", 22, "differs", 9), ("write", 13, "", 1)]);
        let expected = "the commonest error was 13 (1 reply), without a text";
        assert_eq!(errors.commonest().unwrap().to_string(), expected);
        assert_eq!(errors.commonest_of(|kind| kind == "cas").unwrap().code, 22);
        assert_eq!(errors.commonest_of(|kind| kind == "add"), None);
    }

    #[test]
    fn number_and_length_of_texts_are_limited() {
        let mut errors = ErrorCounts::default();
        for number in (0..2 * TEXTS_MAX).chain([7]) {
            errors.add("read", 12, &format!("{number} {}", "é".repeat(400)));
        }
        assert_eq!(errors.kinds["read"][&12].texts.len(), TEXTS_MAX);
        let text = Some(format!("7 {}…", "é".repeat(298)));
        assert_eq!(errors.commonest(), Some(CommonestError { code: 12, count: 2001, text }));
    }
}
