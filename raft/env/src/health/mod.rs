//! Server health: conditions and events.
//!
//! A **condition** is an ongoing problem, such as a full disk. The code that detects it [raises](raise) it,
//! and clears it once it is resolved. Logs, status, metrics and probes all read from one registry, so they
//! cannot contradict each other. The first warning states the problem and the remedy. It is repeated with
//! exponential backoff, and a single message is logged when the condition clears.
//!
//! An **event** is a one-off problem, such as a refused connection. It is [counted and logged](event), with
//! the same backoff.
//!
//! Each server has one registry. A standalone node, transport or log has its own. Nothing logs or blocks
//! while holding the registry lock, so the registry stays usable even if other threads hang.

mod kind;
#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Write as _},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use serde::{Deserialize, Serialize};
use slog::{Logger, info, o};

pub use self::kind::ConditionKind;
pub use self::kind::ConditionKind as Kind;
use crate::{
    Instant,
    consensus::NodeId,
    group::{MAIN_NAME, METADATA_NAME, group_suffix},
    sync::Mutex,
    util::millis,
};

/// The interval between the first two warnings. It doubles after each further warning.
const FIRST_INTERVAL: Duration = Duration::from_secs(10);
const LONGEST_INTERVAL: Duration = Duration::from_secs(3600);

/// A condition relapses if it returns within this time of its resolution. After [`RELAPSES_MAX`] relapses in a row, it is
/// flapping, and each further one is logged only after [`FIRST_INTERVAL`].
const RELAPSE_WINDOW: Duration = Duration::from_secs(60);
const RELAPSES_MAX: u32 = 5;

/// The maximum number of conditions listed per kind, since thousands of groups may have the same condition.
const LISTED_MAX: usize = 20;

/// An ongoing problem on a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Condition {
    /// The kind of problem.
    pub kind: ConditionKind,
    /// How serious the problem is.
    pub severity: Severity,
    /// The name of the affected group, or `None` for the server as a whole.
    pub group: Option<String>,
    /// The peer involved, such as an unresponsive server.
    pub server: Option<NodeId>,
    /// The problem and its remedy, as logged.
    pub message: String,
    /// How long the condition has been active, in milliseconds.
    pub lasted_ms: u64,
}

/// How serious a [`Condition`] is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The server works but needs operator attention.
    Warning,
    /// The server, or its replica of the group, is not operational.
    Critical,
}

/// Shows the message, and the group unless it is the main group.
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.message, group_suffix(self.group.as_deref()))
    }
}

/// Raises a condition and logs it, subject to rate limiting. Call this periodically while the condition
/// persists. The arguments after the kind are the same as for `slog::warn!`.
#[macro_export]
macro_rules! raise {
    ($conditions:expr, $kind:expr, $format:literal $(, $argument:expr)* $(; $($pairs:tt)+)?) => {{
        let conditions: &$crate::health::Conditions = &$conditions;
        let message = format!($format $(, $argument)*);
        if conditions.record($kind, &message) {
            slog::warn!(conditions.logger(), "{message}" $(; $($pairs)+)?);
        }
    }};
}

/// Counts an event by name and logs it, subject to rate limiting. The remaining arguments are the same as for
/// `slog::warn!`.
#[macro_export]
macro_rules! event {
    ($conditions:expr, $name:expr, $($message:tt)+) => {{
        let conditions: &$crate::health::Conditions = &$conditions;
        if conditions.count_event($name) {
            slog::warn!(conditions.logger(), $($message)+);
        }
    }};
}
pub use crate::{event, raise};

/// Rate-limits a warning with exponential backoff. Times are relative to a fixed instant.
#[derive(Default)]
struct RateLimit {
    /// The earliest time for the next warning.
    next: Duration,
    /// The last interval between two warnings.
    interval: Duration,
}

impl RateLimit {
    fn allows(&mut self, now: Duration) -> bool {
        if now < self.next {
            return false;
        }
        self.interval =
            if self.is_idle(now) { FIRST_INTERVAL } else { (2 * self.interval).min(LONGEST_INTERVAL) };
        self.next = now + self.interval;
        true
    }

    /// Returns whether enough time has passed without a warning to reset the backoff.
    fn is_idle(&self, now: Duration) -> bool {
        now >= self.next + self.interval
    }
}

/// The state of one condition. Like a Prometheus alert, it is pending until its delay elapses, and then
/// firing.
#[derive(Default)]
struct Alert {
    /// When the condition was raised, or `None` if it has cleared.
    since: Option<Duration>,
    is_firing: bool,
    is_logged: bool,
    limit: RateLimit,
    message: String,
    /// The end of the [`RELAPSE_WINDOW`] after the last logged resolution.
    relapse_until: Duration,
    relapses: u32,
}

impl Alert {
    /// Marks the condition as active and returns whether to log it.
    fn raise(&mut self, now: Duration, delay: Duration) -> bool {
        self.is_firing |= now >= self.since.get_or_insert(now).saturating_add(delay);
        let is_due = self.is_firing && self.limit.allows(now);
        self.is_logged |= is_due;
        is_due
    }

    /// Clears the condition. If it was logged, returns how long it lasted.
    fn clear(&mut self, now: Duration) -> Option<Duration> {
        let since = self.since.take()?;
        self.is_firing = false;
        if !self.is_logged {
            return None;
        }
        self.is_logged = false;
        self.relapses = if since < self.relapse_until { self.relapses.saturating_add(1) } else { 0 };
        self.relapse_until = now + RELAPSE_WINDOW;
        let next = if self.is_flapping() { now + FIRST_INTERVAL } else { now };
        self.limit = RateLimit { next, interval: Duration::ZERO };
        Some(now.saturating_sub(since))
    }

    const fn is_flapping(&self) -> bool {
        self.relapses >= RELAPSES_MAX
    }

    /// Returns whether this alert is equivalent to a fresh one and can be dropped.
    fn is_obsolete(&self, now: Duration) -> bool {
        self.since.is_none() && now >= self.relapse_until
    }
}

/// Returns the message for a condition that has cleared.
fn resolution(kind: Kind, server: Option<NodeId>, lasted: Duration, is_flapping: bool) -> String {
    let text = kind.definition().resolved.replace("{}", &server.unwrap_or_default().to_string());
    // A peer's problem may be older than this process, or than its leadership.
    let bound = if server.is_some() { "at least " } else { "" };
    let mut message = format!("{text}, after {bound}{lasted:.0?}");
    if is_flapping {
        let _infallible =
            write!(message, "; this is flapping, so the next warning may be {FIRST_INTERVAL:?} late");
    }
    message
}

/// The counter and rate limit for one event name.
#[derive(Default)]
struct Events {
    count: u64,
    /// When the current burst of events started, and when it expires unless another event occurs.
    series: (Duration, Duration),
    limit: RateLimit,
}

/// A condition's group, kind and peer. The group comes first so that its conditions sort together.
type Key = (Option<Arc<str>>, Kind, Option<NodeId>);

struct Registry {
    created: Instant,
    /// The number of active conditions per kind. Every node clears several kinds on each tick, and a count of
    /// zero lets it do so without locking `alerts`.
    counts: [AtomicU32; Kind::ALL.len()],
    alerts: Mutex<BTreeMap<Key, (Alert, Logger)>>,
    /// Keyed by event name and peer, so that one peer's events do not suppress another's.
    events: Mutex<BTreeMap<(String, Option<NodeId>), Events>>,
}

/// A handle to the condition registry, optionally scoped to a group and a peer.
#[derive(Clone)]
pub struct Conditions(Arc<Scope>);

#[derive(Clone)]
struct Scope {
    registry: Arc<Registry>,
    /// `None` for the server as a whole.
    group: Option<Arc<str>>,
    server: Option<NodeId>,
    delay: Option<Duration>,
    logger: Logger,
}

impl Conditions {
    /// Creates a registry.
    pub fn new(logger: Logger) -> Self {
        let registry = Arc::new(Registry {
            created: Instant::now(),
            counts: [const { AtomicU32::new(0) }; Kind::ALL.len()],
            alerts: Mutex::default(),
            events: Mutex::default(),
        });
        Self(Arc::new(Scope { registry, group: None, server: None, delay: None, logger }))
    }

    /// Returns a handle scoped to a group.
    pub fn of_group(&self, name: &str) -> Self {
        let logger = self.logger();
        let logger =
            if name == MAIN_NAME { logger.clone() } else { logger.new(o!("group" => name.to_owned())) };
        Self(Arc::new(Scope { group: Some(name.into()), logger, ..Scope::clone(&self.0) }))
    }

    /// Returns a handle scoped to a peer.
    pub fn about(&self, server: NodeId) -> Self {
        Self(Arc::new(Scope { server: Some(server), ..Scope::clone(&self.0) }))
    }

    /// Returns a handle that logs a condition or a burst of events only after it has lasted for `delay`.
    pub fn after(&self, delay: Duration) -> Self {
        Self(Arc::new(Scope { delay: Some(delay), ..Scope::clone(&self.0) }))
    }

    /// Returns a handle for the same conditions that logs to `logger`.
    pub fn with_logger(&self, logger: Logger) -> Self {
        Self(Arc::new(Scope { logger, ..Scope::clone(&self.0) }))
    }

    pub fn logger(&self) -> &Logger {
        &self.0.logger
    }

    /// Implements [`raise`]. Returns whether the caller must log the message.
    pub fn record(&self, kind: Kind, message: &str) -> bool {
        let Scope { registry, group, server, delay, logger } = &*self.0;
        let mut alerts = registry.alerts.lock();
        // A new leader has missed the start of a member's outage, but its transport has not.
        let onset = if kind == Kind::MemberUnresponsive {
            alerts.get(&(None, Kind::Disconnected, *server)).and_then(|(alert, _)| alert.since)
        } else {
            None
        };
        let (alert, _) = alerts
            .entry((group.clone(), kind, *server))
            .or_insert_with(|| (Alert::default(), logger.clone()));
        registry.counts[kind as usize].fetch_add(alert.since.is_none().into(), Ordering::Relaxed);
        alert.since = alert.since.into_iter().chain(onset).min();
        message.clone_into(&mut alert.message);
        alert.raise(registry.created.elapsed(), delay.unwrap_or(kind.definition().delay))
    }

    /// Implements [`event`]. Returns whether the caller must log the event.
    pub fn count_event(&self, name: &str) -> bool {
        let mut all = self.0.registry.events.lock();
        let now = self.0.registry.created.elapsed();
        let Events { count, series, limit } = all.entry((name.to_owned(), self.0.server)).or_default();
        *count += 1;
        *series = (if now < series.1 { series.0 } else { now }, now + FIRST_INTERVAL);
        now >= series.0 + self.0.delay.unwrap_or_default() && limit.allows(now)
    }

    /// Raises a condition with `message`, or clears it if `message` is `None`.
    pub fn set(&self, kind: Kind, message: Option<String>) {
        match message {
            Some(message) => raise!(self, kind, "{message}"),
            None => drop(self.clear(kind)),
        }
    }

    /// Clears a condition. Returns whether it had been logged, in which case its resolution is logged too.
    pub fn clear(&self, kind: Kind) -> bool {
        self.has(kind) && self.end(Some(&self.0.group), true, |key| (key.1, key.2) == (kind, self.0.server))
    }

    /// Ends this scope's conditions of `kind` that can no longer be observed, without calling them resolved.
    /// `is_unobserved` gets the peer that a condition is about.
    pub fn withdraw(&self, kind: Kind, is_unobserved: impl Fn(Option<NodeId>) -> bool) {
        if self.has(kind) {
            self.end(Some(&self.0.group), false, |key| key.1 == kind && is_unobserved(key.2));
        }
    }

    /// Raises each condition in `found` through the handle that accompanies it, and clears all other
    /// conditions whose kind is in `kinds`. If `self` is scoped to a group, only that group's conditions are
    /// cleared.
    pub fn replace(&self, kinds: &[Kind], found: &[(Self, Kind, String)]) {
        if kinds.iter().any(|kind| self.has(*kind)) {
            let stay: BTreeSet<Key> =
                found.iter().map(|(it, kind, _)| (it.0.group.clone(), *kind, it.0.server)).collect();
            let scope = self.0.group.is_some().then_some(&self.0.group);
            self.end(scope, true, |key| kinds.contains(&key.1) && !stay.contains(key));
        }
        for (conditions, kind, message) in found {
            debug_assert!(kinds.contains(kind), "{kind} would never be cleared");
            raise!(conditions, *kind, "{message}");
        }
    }

    /// Silently clears the conditions of a group or peer that no longer exists. A peer-scoped handle clears
    /// only the group's conditions for that peer.
    pub fn forget(&self) {
        self.end(Some(&self.0.group), false, |key| self.0.server.is_none() || key.2 == self.0.server);
    }

    fn has(&self, kind: Kind) -> bool {
        self.0.registry.counts[kind as usize].load(Ordering::Relaxed) > 0
    }

    /// Clears the conditions matching `ended` in `group`, or in all groups if it is `None`. Returns whether
    /// any of them had been logged.
    fn end(&self, group: Option<&Option<Arc<str>>>, logs: bool, ended: impl Fn(&Key) -> bool) -> bool {
        let registry = &self.0.registry;
        let mut resolved = Vec::new();
        let mut alerts = registry.alerts.lock();
        let now = registry.created.elapsed();
        let from_group = alerts.range_mut((group.cloned().flatten(), Kind::ALL[0], None)..);
        for (key, (alert, logger)) in
            from_group.take_while(|(key, _)| group.is_none_or(|group| key.0 == *group))
        {
            if alert.since.is_some() && ended(key) {
                registry.counts[key.1 as usize].fetch_sub(1, Ordering::Relaxed);
                if let Some(lasted) = alert.clear(now) {
                    resolved.push((resolution(key.1, key.2, lasted, alert.is_flapping()), logger.clone()));
                }
            }
        }
        // Free the map: every standalone node has a registry, and even an emptied map retains two kilobytes.
        if alerts.values().all(|(alert, _)| alert.is_obsolete(now)) {
            *alerts = BTreeMap::new();
        } else if group.is_none() {
            alerts.retain(|_, (alert, _)| !alert.is_obsolete(now));
        }
        drop(alerts);
        if logs {
            for (message, logger) in &resolved {
                info!(logger, # "resolved", "{message}");
            }
        }
        !resolved.is_empty()
    }

    /// Returns the server-wide conditions and this group's, most severe first. An unscoped handle includes
    /// all groups.
    pub fn list(&self) -> Vec<Condition> {
        let mut shown = self.shown();
        shown.retain(|it| {
            self.0.group.as_deref().zip(it.group.as_deref()).is_none_or(|(own, other)| own == other)
        });
        // Sort named groups last, so that the limit never drops conditions of the server, the main group or
        // the metadata group.
        shown.sort_by_key(|it| (Reverse(it.severity), it.kind, it.is_of_named_group()));
        let kinds = shown.chunk_by(|one, other| one.kind == other.kind);
        kinds.flat_map(|alike| alike.iter().take(LISTED_MAX)).cloned().collect()
    }

    /// Returns the conditions reported in the status and metrics.
    fn shown(&self) -> Vec<Condition> {
        let alerts = self.0.registry.alerts.lock();
        let now = self.0.registry.created.elapsed();
        let condition = |((group, kind, server), (alert, _)): (&Key, &(Alert, Logger))| {
            let severity = kind.definition().severity;
            let lasted_ms = millis(now.saturating_sub(alert.since?));
            let group = group.as_deref().map(str::to_owned);
            let message = alert.message.clone();
            let condition = Condition { kind: *kind, severity, group, server: *server, message, lasted_ms };
            (alert.is_firing || severity == Severity::Critical).then_some(condition)
        };
        alerts.iter().filter_map(condition).collect()
    }

    /// Returns how many groups or peers currently have each kind of condition.
    pub fn counts(&self) -> impl Iterator<Item = (Kind, Severity, u64)> {
        let shown = self.shown();
        let count = move |kind: Kind| shown.iter().filter(|it| it.kind == kind).count() as u64;
        Kind::ALL.iter().map(move |kind| (*kind, kind.definition().severity, count(*kind)))
    }

    /// Returns how many times each event has occurred.
    pub fn event_counts(&self) -> BTreeMap<String, u64> {
        let mut events = BTreeMap::<String, u64>::new();
        for ((name, _), Events { count, .. }) in &*self.0.registry.events.lock() {
            *events.entry(name.clone()).or_default() += count;
        }
        events
    }
}

impl Condition {
    /// Returns whether the condition affects only a named group, which the server can operate without.
    pub fn is_of_named_group(&self) -> bool {
        !matches!(self.group.as_deref(), None | Some(MAIN_NAME | METADATA_NAME))
    }
}

impl fmt::Debug for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.list()).finish()
    }
}
