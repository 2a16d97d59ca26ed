//! The key-value pairs of a log message.

use std::fmt;

use slog::{KV as _, Key, OwnedKVList, Record, Serializer};

/// The key-value pairs of a log message: first the logger's, then the record's, each in declaration order.
#[derive(Default)]
pub struct Pairs(Vec<(String, String)>);

impl Pairs {
    pub fn of(record: &Record<'_>, of_logger: &OwnedKVList) -> Self {
        let mut pairs = Self::default();
        // If a value cannot be formatted, omit it and log the message anyway.
        let _shown = record.kv().serialize(record, &mut pairs);
        let _shown = of_logger.serialize(record, &mut pairs);
        // `slog` returns the pairs in reverse order.
        pairs.0.reverse();
        pairs
    }

    /// Removes a pair and returns its value.
    pub fn take(&mut self, key: &str) -> Option<String> {
        let position = self.0.iter().position(|(name, _)| name == key)?;
        Some(self.0.remove(position).1)
    }
}

impl Serializer for Pairs {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.0.push((key.to_string(), value.to_string()));
        Ok(())
    }
}

/// Formats the pairs as `key=value`, separated by spaces. Values with spaces or control characters are quoted.
impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (key, value)) in self.0.iter().enumerate() {
            let separator = if position == 0 { "" } else { " " };
            if value.is_empty() || value.contains(|it: char| it.is_whitespace() || it.is_control()) {
                write!(f, "{separator}{key}={value:?}")?;
            } else {
                write!(f, "{separator}{key}={value}")?;
            }
        }
        Ok(())
    }
}
