//! Checks that a node's configuration, options and transport are compatible.

use crate::{
    consensus::{Config, NewError},
    error::StartError,
    options::Options,
};

/// The maximum size of a message without its entries, whose sizes include their framing.
const ENVELOPE_BYTES: usize = 4 << 10;

/// Runs the checks that need no storage. `max_bytes` is the transport's maximum message size.
pub fn check_settings(config: &Config, options: &Options, max_bytes: usize) -> Result<(), StartError> {
    options.validate()?;
    config.validate().map_err(NewError::from)?;
    // A request must be able to outlast an election, which can take up to two election timeouts to start.
    let needed = options.tick.saturating_mul(config.election_ticks).saturating_mul(2);
    if let Some(timeout) = options.request_timeout.filter(|timeout| *timeout < needed) {
        return Err(StartError::RequestTimeoutTooShort { timeout, needed });
    }
    // The transport must be able to carry the largest message that the node may send. If it dropped an
    // oversized entry, the leader would retransmit it forever and could commit nothing after it.
    for (name, bytes) in
        [("max_entry_bytes", config.max_entry_bytes), ("max_message_bytes", config.max_message_bytes)]
    {
        let needed = bytes.saturating_add(ENVELOPE_BYTES);
        if needed > max_bytes {
            return Err(StartError::MessageTooLarge { name, bytes, max: max_bytes, needed });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Node,
        consensus::{Envelope, MemStorage, NodeId},
        tests::Journal,
        transport::Transport,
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
    fn start_fails_if_entries_exceed_message_limit() {
        let mut config = Config::new(NodeId(1));
        assert!(check_settings(&config, &Options::default(), 16 << 20).is_ok());
        config.max_entry_bytes = 50 << 20;
        let rejected = check_settings(&config, &Options::default(), 16 << 20).unwrap_err().to_string();
        assert!(
            rejected.contains("max_entry_bytes is 52428800") && rejected.contains("at least 52432896"),
            "{rejected}"
        );
        assert!(rejected.contains("lower raft.max_entry_bytes to 16773120"), "{rejected}");
        config.max_entry_bytes = 16_773_120;
        check_settings(&config, &Options::default(), 16 << 20).unwrap();
        config.max_message_bytes = 16 << 20;
        assert!(check_settings(&config, &Options::default(), 16 << 20).is_err());

        let storage = MemStorage::with_voters([NodeId(1)]);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let started = Node::builder(config.id).logger(logger).configure(|group| group.raft = config).start(
            Journal::default(),
            storage,
            Narrow(16 << 20),
        );
        assert!(matches!(started.err(), Some(StartError::MessageTooLarge { name: "max_message_bytes", .. })));
    }
}
