//! Forwards log messages to `tracing` as events.
//!
//! `tracing-slog` is not used because it omits the logger's key-value pairs, which identify the node, and
//! because its events do not reach the `log` crate.

use std::cell::LazyCell;

use slog::{Drain, Level, Never, OwnedKVList, Record};

use super::pairs::Pairs;

/// A drain that forwards messages to the `tracing` subscriber.
pub(super) struct Tracing;

impl Drain for Tracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, of_logger: &OwnedKVList) -> Result<(), Never> {
        // Compute the fields lazily: `tracing` evaluates them only if the event is enabled.
        let fields = LazyCell::new(|| {
            let mut pairs = Pairs::of(record, of_logger);
            let node = pairs.take("node");
            let peer = pairs.take("peer");
            Fields { node, peer, details: Some(pairs.to_string()).filter(|details| !details.is_empty()) }
        });
        // Each level needs its own macro call, because `tracing` stores the level in a constant.
        macro_rules! event {
            ($level:ident) => {
                tracing::event!(
                    target: "quorate",
                    tracing::Level::$level,
                    node = fields.node.as_ref().map(display),
                    peer = fields.peer.as_ref().map(display),
                    details = fields.details.as_ref().map(display),
                    "{}",
                    record.msg()
                )
            };
        }
        match record.level() {
            Level::Critical | Level::Error => event!(ERROR),
            Level::Warning => event!(WARN),
            Level::Info => event!(INFO),
            Level::Debug => event!(DEBUG),
            Level::Trace => event!(TRACE),
        }
        Ok(())
    }
}

/// The fields of an event, without its message.
struct Fields {
    node: Option<String>,
    peer: Option<String>,
    details: Option<String>,
}

#[cfg(test)]
mod tests {
    use std::{
        fmt,
        sync::{Arc, Mutex},
    };

    use slog::{debug, error, o, warn};
    use tracing::{
        Event, Metadata, Subscriber,
        field::{Field, Visit},
        span,
    };

    use crate::logging::to_tracing;

    /// Collects warnings and errors as strings.
    #[derive(Clone, Default)]
    struct Events(Arc<Mutex<Vec<String>>>);

    impl Subscriber for Events {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            *metadata.level() <= tracing::Level::WARN
        }

        fn event(&self, event: &Event<'_>) {
            let mut text = Text(format!("{} {}", event.metadata().level(), event.metadata().target()));
            event.record(&mut text);
            self.0.lock().unwrap().push(text.0);
        }

        fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
            span::Id::from_u64(1)
        }

        fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
        fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
        fn enter(&self, _: &span::Id) {}
        fn exit(&self, _: &span::Id) {}
    }

    struct Text(String);

    impl Visit for Text {
        fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
            self.0 += &format!(" [{}: {value:?}]", field.name());
        }
    }

    #[test]
    fn event_carries_level_message_and_fields() {
        let events = Events::default();
        tracing::subscriber::with_default(events.clone(), || {
            let logger = to_tracing().new(o!("node" => "n1"));
            warn!(logger, "cannot connect"; "peer" => "n2", "address" => "here:1", "times" => 4);
            debug!(logger, "nobody wants to know");
            error!(to_tracing(), "the log is given up");
        });
        assert_eq!(
            *events.0.lock().unwrap(),
            [
                "WARN quorate [message: cannot connect] [node: n1] [peer: n2] [details: address=here:1 times=4]",
                "ERROR quorate [message: the log is given up]",
            ]
        );
    }
}
