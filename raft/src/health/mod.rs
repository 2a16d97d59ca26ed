//! The registry of conditions: everything that is wrong with a server now.
//!
//! Code that notices a problem [raises](raise) a condition, and does nothing else about it. The log, the reports, the
//! dashboard, the metrics and the probes all get it from the registry, so they cannot contradict each other. The first
//! warning says what is wrong and what to do. It is repeated at growing intervals, and one message says when the
//! condition has ended.
//!
//! A server has one registry. A node, a transport or a log that is used without a server has its own.

mod alert;
mod kind;
mod registry;

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use slog::{Logger, info, o};

pub(crate) use self::kind::Kind;
use self::{
    kind::Delayed,
    registry::{Key, Registry, Resolved},
};
use crate::{group::METADATA_NAME, metrics::Page};

/// Something that is wrong with a server now. [The guide](crate::guide::health#conditions) lists all kinds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Condition {
    /// The kind of the condition, such as `disk_stalled`.
    pub name: String,
    /// How much it matters.
    pub severity: Severity,
    /// The named group that it concerns. Empty for the main group, and for the server as a whole.
    pub group: String,
    /// What tells it apart from others of its kind, usually another server such as `n3`. Often empty.
    pub subject: String,
    /// What is wrong and what to do, in the words of the log.
    pub message: String,
    /// For how long it has lasted, in milliseconds.
    pub lasted_ms: u64,
}

/// How much a [`Condition`] matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Worth knowing, but the server is healthy. For example, it has refused a stranger.
    Notice,
    /// The server works, but an operator has to do something.
    #[default]
    Warning,
    /// The server, or its replica of the group, does not work.
    Critical,
}

/// Shows the message, and the group if it is a named one.
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        match self.group.as_str() {
            "" => Ok(()),
            METADATA_NAME => write!(f, " {METADATA_NAME}"),
            group => write!(f, " (group {group})"),
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Critical => "critical",
        })
    }
}

/// Raises a condition, and logs it if that is due. Call this regularly while the condition lasts, or for each event that
/// shows it. The arguments after the kind are those of `slog::warn!`.
macro_rules! raise {
    ($conditions:expr, $kind:expr, $format:literal $(, $argument:expr)* $(; $($pairs:tt)+)?) => {{
        let conditions: &$crate::health::Conditions = &$conditions;
        let message = format!($format $(, $argument)*);
        if conditions.record($kind.into(), &message) {
            slog::warn!(conditions.logger(), "{message}" $(; $($pairs)+)?);
        }
    }};
}
pub(crate) use raise;

/// A handle of a registry. It raises and clears the conditions of one group and one subject.
#[derive(Clone)]
pub(crate) struct Conditions(Arc<Scope>);

#[derive(Clone)]
struct Scope {
    registry: Arc<Registry>,
    /// `None` for the server as a whole. The name of the main group is empty.
    group: Option<Arc<str>>,
    subject: Option<Arc<str>>,
    logger: Logger,
}

impl Conditions {
    /// Creates a registry.
    pub(crate) fn new(logger: Logger) -> Self {
        Self(Arc::new(Scope { registry: Arc::new(Registry::new()), group: None, subject: None, logger }))
    }

    /// Returns a handle for the conditions of a group. The name of the main group is empty.
    pub(crate) fn of_group(&self, name: &str) -> Self {
        let logger = self.logger();
        let logger =
            if name.is_empty() { logger.clone() } else { logger.new(o!("group" => name.to_owned())) };
        Self(Arc::new(Scope { group: Some(name.into()), logger, ..Scope::clone(&self.0) }))
    }

    /// Returns a handle for the conditions about one subject, such as a peer.
    pub(crate) fn about(&self, subject: impl fmt::Display) -> Self {
        Self(Arc::new(Scope { subject: Some(subject.to_string().into()), ..Scope::clone(&self.0) }))
    }

    /// Returns a handle for the same conditions that logs to `logger`.
    pub(crate) fn with_logger(&self, logger: Logger) -> Self {
        Self(Arc::new(Scope { logger, ..Scope::clone(&self.0) }))
    }

    pub(crate) fn logger(&self) -> &Logger {
        &self.0.logger
    }

    pub(crate) fn is_of_named_group(&self) -> bool {
        self.0.group.as_ref().is_some_and(|name| !name.is_empty())
    }

    fn key(&self, kind: Kind) -> Key {
        Key { group: self.0.group.clone(), kind, subject: self.0.subject.clone() }
    }

    /// Does the work of [`raise`]. Returns whether the caller must log the message.
    pub(crate) fn record(&self, Delayed(kind, delay): Delayed, message: &str) -> bool {
        self.0.registry.raise(self.key(kind), delay, message, self.logger())
    }

    /// Ends a condition. Returns whether it had been logged, and so its end is too. This takes no lock while the
    /// registry has no condition of this kind.
    pub(crate) fn clear(&self, kind: Kind) -> bool {
        self.clear_unless(kind, |subject| subject != self.0.subject.as_deref())
    }

    /// Ends the group's conditions of this kind, except for those whose subject `stays`.
    pub(crate) fn clear_unless(&self, kind: Kind, stays: impl Fn(Option<&str>) -> bool) -> bool {
        self.0.registry.has(kind) && log_ends(&self.0.registry.clear(&self.key(kind), stays))
    }

    /// Ends all conditions of the group, or only those of the subject if there is one, because it is gone. Logs nothing.
    pub(crate) fn forget(&self) {
        self.0.registry.forget(self.0.group.as_ref(), self.0.subject.as_ref());
    }

    /// Ends the events that have not happened for a minute. Call this every few seconds.
    pub(crate) fn expire(&self) {
        log_ends(&self.0.registry.expire(self.0.registry.now()));
    }

    /// Returns the conditions of the server and of the group, the most severe first. A handle without a group returns those
    /// of all groups.
    pub(crate) fn list(&self) -> Vec<Condition> {
        self.0.registry.list(self.0.group.as_ref())
    }

    /// Writes the number of conditions of each kind to `page`.
    pub(crate) fn describe(&self, page: &mut Page<'_>) {
        let counts = self.0.registry.count().into_iter().map(|(kind, count)| {
            let labels = vec![
                ("condition", kind.name().to_owned()),
                ("severity", kind.definition().severity.to_string()),
            ];
            (labels, count)
        });
        let help = "What is wrong with this server now, by `condition` and `severity`: the number of groups or peers that have it";
        page.labelled_gauges("quorate_conditions", help, counts);
    }
}

impl fmt::Debug for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.list()).finish()
    }
}

/// Logs that conditions have ended, and returns whether there are any. The registry must not be locked, because a logger
/// may block or raise a condition.
fn log_ends(ends: &[Resolved]) -> bool {
    for Resolved { text, lasted, logger } in ends {
        info!(logger, # "resolved", "{text}, after {lasted:.0?}");
    }
    !ends.is_empty()
}
