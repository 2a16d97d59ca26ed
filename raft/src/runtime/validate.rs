//! Checks that a node's configuration, its storage and its transport fit together.

use crate::{
    consensus::{Config, NewError, NodeId, Storage as _, StorageWriter, Term},
    runtime::{error::StartError, options::Options},
    transport::Transport,
};

/// The maximum size of a message without its entries.
const ENVELOPE_BYTES: usize = 4 << 10;

/// Makes the checks that need no storage. The transport carries messages of up to `max_bytes`.
pub(crate) fn check_settings(config: &Config, options: &Options, max_bytes: usize) -> Result<(), StartError> {
    options.validate()?;
    config.validate().map_err(NewError::from)?;
    check_request_timeout(config, options)?;
    check_message_size(config, max_bytes)
}

/// Checks that a request can outlast an election, which begins after up to two election timeouts.
fn check_request_timeout(config: &Config, options: &Options) -> Result<(), StartError> {
    let needed = options.tick.saturating_mul(config.election_ticks).saturating_mul(2);
    match options.request_timeout {
        Some(timeout) if timeout < needed => Err(StartError::RequestTimeoutTooShort { timeout, needed }),
        _ => Ok(()),
    }
}

/// Checks that the transport can carry the largest message that the node may send. If it dropped an entry that is too
/// large, the leader would send that again for ever, and could commit nothing after it.
fn check_message_size(config: &Config, max: usize) -> Result<(), StartError> {
    let limits =
        [("max_entry_bytes", config.max_entry_bytes), ("max_message_bytes", config.max_message_bytes)];
    let too_large = limits.into_iter().find(|(_, bytes)| bytes.saturating_add(ENVELOPE_BYTES) > max);
    match too_large {
        Some((name, bytes)) => Err(StartError::MessageTooLarge {
            name,
            bytes,
            max,
            needed: bytes.saturating_add(ENVELOPE_BYTES),
        }),
        None => Ok(()),
    }
}

/// Checks that the storage is not empty if the transport knows that the node has used storage before.
pub(super) fn check_storage_is_not_lost(
    node: NodeId,
    storage: &impl StorageWriter,
    transport: &impl Transport,
) -> Result<(), StartError> {
    if transport.has_participated() && storage.reader().initial_state()?.hard_state.term == Term::ZERO {
        return Err(StartError::StorageLost { node });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        consensus::{Envelope, MemStorage},
        runtime::{Node, tests::Journal},
        transport::TcpOptions,
    };

    struct Narrow(usize);

    impl Transport for Narrow {
        fn send(&mut self, messages: &mut Vec<Envelope>) {
            messages.clear();
        }

        fn max_message_bytes(&self) -> usize {
            self.0
        }
    }

    #[test]
    fn entries_that_no_message_can_carry_are_refused_at_the_start() {
        let mut config = Config::new(NodeId(1), 1);
        assert!(check_message_size(&config, TcpOptions::default().max_message_bytes).is_ok());
        config.max_entry_bytes = 50 << 20;
        let refused = check_message_size(&config, 16 << 20).unwrap_err().to_string();
        assert!(
            refused.contains("max_entry_bytes is 52428800") && refused.contains("at least 52432896"),
            "{refused}"
        );
        config.max_entry_bytes = 1;
        config.max_message_bytes = 16 << 20;
        assert!(check_message_size(&config, 16 << 20).is_err());

        let storage = MemStorage::with_voters([NodeId(1)]);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let started =
            Node::start(config, Options::default(), Journal::default(), storage, Narrow(16 << 20), logger);
        assert!(matches!(started.err(), Some(StartError::MessageTooLarge { name: "max_message_bytes", .. })));
    }
}
