//! Adds the addresses of servers to log messages.
//!
//! The lower layers of the library know servers only by their ids, and log messages like `n2 leads term 1`. Operators
//! know servers by their addresses, so the log of a server says `n2 (10.0.0.2:7000) leads term 1`.

use std::{
    panic::AssertUnwindSafe,
    sync::{Arc, OnceLock, Weak},
};

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, RecordStatic, o};

use crate::{consensus::NodeId, replica::MetadataCache};

/// The separators between words in a path.
const IN_PATHS: [char; 3] = ['/', '-', '_'];

/// The source of the addresses in log messages. All clones share it.
///
/// The addresses are available only after the metadata cache was created. The cache needs a transport, and that needs a
/// logger, so the logger is created first. It has a weak reference, which does not keep the cache alive. Loggers must be
/// unwind safe. This one is, because looking up an address does not change anything.
#[derive(Clone, Default)]
pub(super) struct LogAddresses(Arc<AssertUnwindSafe<OnceLock<Weak<MetadataCache>>>>);

impl LogAddresses {
    /// Returns a logger that adds the address after each known id, and passes the messages to `logger`.
    pub(super) fn logger(&self, logger: Logger) -> Logger {
        Logger::root(AddressDrain { addresses: self.clone(), logger }, o!())
    }

    /// Sets the source of the addresses. Messages contain addresses from now on.
    pub(super) fn set_source(&self, metadata: &Arc<MetadataCache>) {
        self.0.get_or_init(|| Arc::downgrade(metadata));
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        self.0.get()?.upgrade()?.address_of(node).filter(|address| !address.is_empty())
    }
}

struct AddressDrain {
    addresses: LogAddresses,
    logger: Logger,
}

impl Drain for AddressDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, of_logger: &OwnedKVList) -> Result<(), Never> {
        if !self.is_enabled(record.level()) {
            return Ok(());
        }
        let message = with_addresses(&record.msg().to_string(), |node| self.addresses.address_of(node));
        let unchanged =
            RecordStatic { location: record.location(), tag: record.tag(), level: record.level() };
        let named = format_args!("{message}");
        Drain::log(&self.logger, &Record::new(&unchanged, &named, record.kv()), of_logger)
    }

    fn is_enabled(&self, level: Level) -> bool {
        Drain::is_enabled(&self.logger, level)
    }
}

/// Adds the address after the first mention of each server, unless `message` already contains it.
fn with_addresses(message: &str, address_of: impl Fn(NodeId) -> Option<String>) -> String {
    let is_separator = |character: char| !character.is_ascii_alphanumeric();
    let mut named = String::with_capacity(2 * message.len());
    for piece in message.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        // In `data/n1/log`, `n1` is part of a path.
        let is_in_path = named.ends_with(IN_PATHS) || piece.ends_with(IN_PATHS);
        let id = word.strip_prefix('n').and_then(|digits| digits.parse().ok()).map(NodeId);
        named += word;
        if let Some(address) = id.filter(|_| !is_in_path).and_then(&address_of)
            && !message.contains(&address)
            && !named.contains(&address)
        {
            named += &format!(" ({address})");
        }
        named += &piece[word.len()..];
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_is_named_with_its_address_once() {
        let address_of = |node: NodeId| match node.0 {
            1 => Some("10.0.0.1:7000".to_owned()),
            2 => Some("n2:7000".to_owned()),
            _ => None,
        };
        let said = |message: &str| with_addresses(message, address_of);
        assert_eq!(said("n1 leads term 1 -> follow"), "n1 (10.0.0.1:7000) leads term 1 -> follow");
        assert_eq!(said("voters=[n1 n2]; n1 leads"), "voters=[n1 (10.0.0.1:7000) n2 (n2:7000)]; n1 leads");
        let unchanged = [
            "no leader",
            "n3, an1, n1x",
            "data/n1, n1-data",
            "n1 at 10.0.0.1:7000",
            "cannot reach n2 at n2:7000",
            "",
        ];
        for message in unchanged {
            assert_eq!(said(message), message);
        }
    }
}
