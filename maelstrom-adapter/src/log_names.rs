//! Replaces Raft node IDs with Maelstrom node names in log messages.
//!
//! Raft uses numeric node IDs. For example, it logs `following leader n1` for the node that Maelstrom calls
//! `n0`, which would mislead readers who only know the names.

use std::sync::Arc;

use quorate_node::logging::{Level, Logger};
use slog::{Drain, KV, Key, Never, OwnedKVList, Record, RecordStatic, Serializer, o};

/// A word adjacent to one of these characters is treated as part of a path.
const IN_PATHS: [char; 3] = ['/', '-', '_'];

/// Wraps `logger` to replace node IDs with names. `names[0]` is the name of node 1.
pub(crate) fn with_names(logger: Logger, names: &[String]) -> Logger {
    Logger::root(Renaming { names: names.into(), logger }, o!())
}

struct Renaming {
    names: Arc<[String]>,
    logger: Logger,
}

impl Drain for Renaming {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, logger_values: &OwnedKVList) -> Result<(), Never> {
        if !self.is_enabled(record.level()) {
            return Ok(());
        }
        let mut pairs = Pairs { names: &self.names, pairs: Vec::new() };
        // If a value cannot be formatted, log the message without it.
        let _shown = record.kv().serialize(record, &mut pairs);
        let _shown = logger_values.serialize(record, &mut pairs);
        let unchanged =
            RecordStatic { location: record.location(), tag: record.tag(), level: record.level() };
        let message = renamed(&record.msg().to_string(), &self.names);
        let message = format_args!("{message}");
        Drain::log(&self.logger, &Record::new(&unchanged, &message, slog::b!(pairs)), &o!().into())
    }

    fn is_enabled(&self, level: Level) -> bool {
        Drain::is_enabled(&self.logger, level)
    }
}

/// The key-value pairs from a log record and its logger.
struct Pairs<'a> {
    names: &'a [String],
    pairs: Vec<(Key, String)>,
}

impl Serializer for Pairs<'_> {
    fn emit_arguments(&mut self, key: Key, value: &std::fmt::Arguments<'_>) -> slog::Result {
        self.pairs.push((key, renamed(&value.to_string(), self.names)));
        Ok(())
    }
}

impl KV for Pairs<'_> {
    #[expect(
        clippy::clone_on_copy,
        reason = "`Key` is not `Copy` if the application enables `slog/dynamic-keys`"
    )]
    fn serialize(&self, _record: &Record<'_>, serializer: &mut dyn Serializer) -> slog::Result {
        self.pairs.iter().try_for_each(|(key, value)| serializer.emit_str(Key::clone(key), value))
    }
}

/// Returns `text` with each node ID replaced by the node's name.
fn renamed(text: &str, names: &[String]) -> String {
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let mut renamed = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        // Paths such as `data/n1/log` already use the node name.
        let is_in_path = renamed.ends_with(IN_PATHS) || piece.ends_with(IN_PATHS);
        let number = word.strip_prefix('n').and_then(|digits| digits.parse::<usize>().ok());
        let name = number.and_then(|number| names.get(number.checked_sub(1)?));
        match name {
            Some(name) if !is_in_path => renamed += name,
            Some(_) | None => renamed += word,
        }
        renamed += &piece[word.len()..];
    }
    renamed
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use slog::info;

    use super::*;

    fn names() -> Vec<String> {
        ["n0", "n1", "n10", "alpha"].map(str::to_owned).into()
    }

    #[test]
    fn only_node_ids_are_replaced_by_names() {
        let said = |text: &str| renamed(text, &names());
        assert_eq!(said("following leader n1 in term 1"), "following leader n0 in term 1");
        assert_eq!(said("voters=[n1 n2 n3]; n4@7"), "voters=[n0 n1 n10]; alpha@7");
        for unchanged in [
            "no leader",
            "n5, n0, an1, n1x, n",
            "data/n1, data/n2/log, n1-data",
            "",
            "é n",
            "n99999999999999999999",
        ] {
            assert_eq!(said(unchanged), unchanged);
        }
    }

    #[test]
    fn key_value_pairs_keep_their_order_and_get_node_names() {
        /// A drain that records log messages.
        struct Recorder(Arc<Mutex<Vec<String>>>);

        impl Drain for Recorder {
            type Ok = ();
            type Err = Never;

            fn log(&self, record: &Record<'_>, logger_values: &OwnedKVList) -> Result<(), Never> {
                let mut pairs = Pairs { names: &[], pairs: Vec::new() };
                record.kv().serialize(record, &mut pairs).unwrap();
                logger_values.serialize(record, &mut pairs).unwrap();
                let pairs = pairs.pairs.iter().map(|(key, value)| format!(" {key}={value}"));
                self.0.lock().unwrap().push(format!("{}{}", record.msg(), pairs.collect::<String>()));
                Ok(())
            }
        }

        let kept = Arc::default();
        let logger = Logger::root(Recorder(Arc::clone(&kept)), o!("seed" => 1));
        let log = |logger: &Logger| info!(logger, "{} is gone", "n2"; "peer" => "n4", "term" => 2);
        log(&logger.new(o!("node" => "n3")));
        log(&with_names(logger, &names()).new(o!("node" => "n3")));
        let lines = kept.lock().unwrap();
        assert_eq!(lines[0].replace("n2", "n1").replace("n4", "alpha").replace("n3", "n10"), lines[1]);
    }
}
