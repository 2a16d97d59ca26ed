//! Checks that a node's configuration, its storage, its transport and the limits of the process fit together.

use slog::{Logger, warn};

use crate::{
    consensus::{Config, NewError, NodeId, Storage as _, StorageWriter, Term},
    env::max_descriptors,
    runtime::{error::StartError, options::Options},
    transport::Transport,
};

/// The maximum size of a message without its entries.
const ENVELOPE_BYTES: usize = 4 << 10;

/// The number of file descriptors that the process needs besides those of the transport: for the log's files,
/// for snapshots, and for what every process has open.
const OTHER_DESCRIPTORS: usize = 64;

/// Makes all checks of this module.
pub(super) fn validate(
    config: &Config,
    options: &Options,
    storage: &impl StorageWriter,
    transport: &impl Transport,
    logger: &Logger,
) -> Result<(), StartError> {
    check_settings(config, options, transport.max_message_bytes())?;
    check_storage_is_not_lost(config.id, storage, transport)?;
    check_descriptors(transport, logger);
    Ok(())
}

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
fn check_storage_is_not_lost(
    node: NodeId,
    storage: &impl StorageWriter,
    transport: &impl Transport,
) -> Result<(), StartError> {
    if transport.has_participated() && storage.reader().initial_state()?.hard_state.term == Term::ZERO {
        return Err(StartError::StorageLost { node });
    }
    Ok(())
}

/// Returns how many file descriptors are left for the rest of the program, such as the clients of a server. This is the
/// limit of the process (`ulimit -n`) without the maximum that one node needs for its transport and its log. If the
/// program opens more, the node may run out of them.
#[must_use]
pub(crate) fn free_descriptors(transport: &impl Transport) -> usize {
    let max = max_descriptors().map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX));
    max.saturating_sub(transport.max_descriptors()).saturating_sub(OTHER_DESCRIPTORS)
}

/// Warns if the transport may use so many file descriptors that the process could run out of them.
fn check_descriptors(transport: &impl Transport, logger: &Logger) {
    if free_descriptors(transport) == 0 {
        let (max, needed) = (max_descriptors(), transport.max_descriptors() + OTHER_DESCRIPTORS);
        warn!(
            logger,
            "this process may open only {} files, but its node may need {needed}: raise the limit (`ulimit -n`), or \
             lower `max_connections` of the transport",
            max.unwrap_or_default()
        );
    }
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
        let logger = Logger::root(slog::Discard, slog::o!());
        let started =
            Node::start(config, Options::default(), Journal::default(), storage, Narrow(16 << 20), logger);
        assert!(matches!(started.err(), Some(StartError::MessageTooLarge { name: "max_message_bytes", .. })));
    }

    #[test]
    fn the_defaults_leave_most_of_1024_descriptors_to_clients() {
        assert!(TcpOptions::default().max_descriptors() + OTHER_DESCRIPTORS < 300);
    }
}
