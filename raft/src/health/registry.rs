//! Stores the conditions of a server. Nothing here logs or waits, so any thread can use it while others hang.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use slog::Logger;

use super::{
    Condition, Severity,
    alert::Alert,
    kind::{Kind, Trigger},
};
use crate::env::{Instant, sync::Mutex};

/// The maximum number of subjects with a condition of one kind. Strangers could claim any number of node ids.
const SUBJECTS_MAX: u32 = 256;

/// The maximum number of conditions of one kind in a list, because thousands of groups may have the same one.
const LISTED_MAX: usize = 20;

/// The minimum time between two searches for events that have ended.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a condition. The conditions of a group are next to each other.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) group: Option<Arc<str>>,
    pub(super) kind: Kind,
    pub(super) subject: Option<Arc<str>>,
}

/// A condition that was logged, and has ended.
pub(super) struct Resolved {
    pub(super) text: String,
    pub(super) lasted: Duration,
    pub(super) logger: Logger,
}

pub(super) struct Registry {
    created: Instant,
    /// The number of conditions of each kind that have not ended. Each node clears several kinds in each tick, and this
    /// spares it the lock.
    counts: [AtomicU32; Kind::ALL.len()],
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    records: BTreeMap<Key, Record>,
    next_expiry: Duration,
}

struct Record {
    alert: Alert,
    message: String,
    logger: Logger,
}

impl Registry {
    pub(super) fn new() -> Self {
        let counts = std::array::from_fn(|_| AtomicU32::new(0));
        Self { created: Instant::now(), counts, table: Mutex::default() }
    }

    pub(super) fn now(&self) -> Duration {
        self.created.elapsed()
    }

    pub(super) fn has(&self, kind: Kind) -> bool {
        self.counts[kind as usize].load(Ordering::Relaxed) > 0
    }

    /// Records that a condition exists, and returns whether to log it.
    pub(super) fn raise(&self, key: Key, delay: Duration, message: &str, logger: &Logger) -> bool {
        let (mut table, count) = (self.table.lock(), &self.counts[key.kind as usize]);
        if key.subject.is_some()
            && count.load(Ordering::Relaxed) >= SUBJECTS_MAX
            && !table.records.contains_key(&key)
        {
            return false;
        }
        let new = || Record { alert: Alert::default(), message: String::new(), logger: logger.clone() };
        let record = table.records.entry(key).or_insert_with(new);
        if record.alert.since().is_none() {
            count.fetch_add(1, Ordering::Relaxed);
        }
        message.clone_into(&mut record.message);
        record.alert.raise(self.now(), delay)
    }

    /// Ends the conditions with the group and the kind of `like`, except for those whose subject `stays`.
    pub(super) fn clear(&self, like: &Key, stays: impl Fn(Option<&str>) -> bool) -> Vec<Resolved> {
        let (mut table, now) = (self.table.lock(), self.now());
        let records = table.records.range_mut(Key { subject: None, ..like.clone() }..);
        let alike = records.take_while(|(key, _)| key.group == like.group && key.kind == like.kind);
        let ended = alike.filter(|(key, _)| !stays(key.subject.as_deref()));
        let ends = ended.filter_map(|(key, record)| self.end(key, record, now)).collect();
        // Each node without a server has a registry, and does not call `expire` while it is quiesced. Even an empty map
        // would keep two kilobytes.
        if table.records.values().all(|record| record.alert.is_obsolete(now)) {
            table.records = BTreeMap::new();
        }
        ends
    }

    /// Ends the conditions of a group silently, or only those about `subject`.
    pub(super) fn forget(&self, group: Option<&Arc<str>>, subject: Option<&Arc<str>>) {
        let mut table = self.table.lock();
        let records =
            table.records.range_mut(Key { group: group.cloned(), kind: Kind::ALL[0], subject: None }..);
        for (key, record) in records.take_while(|(key, _)| key.group.as_ref() == group) {
            if subject.is_none() || key.subject.as_ref() == subject {
                self.end(key, record, self.now());
            }
        }
    }

    /// Ends the events that have not happened for a minute, and frees the records that no longer matter.
    pub(super) fn expire(&self, now: Duration) -> Vec<Resolved> {
        let (mut table, mut ends) = (self.table.lock(), Vec::new());
        if now >= table.next_expiry {
            table.next_expiry = now + EXPIRY_INTERVAL;
            table.records.retain(|key, record| {
                if key.kind.definition().trigger == Trigger::Edge && record.alert.has_expired(now) {
                    ends.extend(self.end(key, record, now));
                }
                !record.alert.is_obsolete(now)
            });
        }
        ends
    }

    fn end(&self, key: &Key, record: &mut Record, now: Duration) -> Option<Resolved> {
        record.alert.since()?;
        self.counts[key.kind as usize].fetch_sub(1, Ordering::Relaxed);
        record.message = String::new();
        let lasted = record.alert.clear(now)?;
        let text = key.kind.definition().resolved.replace("{}", key.subject.as_deref().unwrap_or_default());
        Some(Resolved { text, lasted, logger: record.logger.clone() })
    }

    /// Returns the conditions of the server and of this group, or of all groups. The most severe ones come first.
    pub(super) fn list(&self, group: Option<&Arc<str>>) -> Vec<Condition> {
        let (table, now) = (self.table.lock(), self.now());
        let is_in_scope = |key: &Key| group.is_none() || key.group.is_none() || key.group.as_ref() == group;
        let mut shown: Vec<_> = table.shown().filter(|(key, _)| is_in_scope(key)).collect();
        // The sort is stable, so the server and its main group stay ahead of the named groups, and are never left out.
        shown.sort_by_key(|(key, _)| (Reverse(key.kind.definition().severity), key.kind));
        let listed = shown
            .chunk_by(|one, other| one.0.kind == other.0.kind)
            .flat_map(|alike| alike.iter().take(LISTED_MAX));
        let condition = |(key, record): &(&Key, &Record)| {
            let lasted = now.saturating_sub(record.alert.since().unwrap_or(now));
            Condition {
                name: key.kind.name().to_owned(),
                severity: key.kind.definition().severity,
                group: key.group.as_deref().unwrap_or_default().to_owned(),
                subject: key.subject.as_deref().unwrap_or_default().to_owned(),
                message: record.message.clone(),
                lasted_ms: u64::try_from(lasted.as_millis()).unwrap_or(u64::MAX),
            }
        };
        listed.map(condition).collect()
    }

    /// Returns the number of conditions of each kind, also if it is zero.
    pub(super) fn count(&self) -> Vec<(Kind, u64)> {
        let mut counts: Vec<_> = Kind::ALL.iter().map(|kind| (*kind, 0)).collect();
        self.table.lock().shown().for_each(|(key, _)| counts[key.kind as usize].1 += 1);
        counts
    }
}

impl Table {
    /// Returns the conditions that reports and metrics show.
    fn shown(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.records.iter().filter(|(key, Record { alert, .. })| {
            let is_critical = key.kind.definition().severity == Severity::Critical;
            alert.is_firing() || (is_critical && alert.since().is_some())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        health::{Conditions, raise},
        logging::discard,
    };

    const HOUR: Duration = Duration::from_secs(3600);

    fn names(conditions: &Conditions) -> Vec<String> {
        let name = |it: Condition| format!("{} {}{}", it.name, it.group, it.subject).trim().to_owned();
        conditions.list().into_iter().map(name).collect()
    }

    #[test]
    fn a_critical_condition_is_shown_at_once_and_first_and_another_one_after_its_delay() {
        let conditions = Conditions::new(discard());
        raise!(conditions, Kind::DiskAlmostFull, "");
        raise!(conditions, Kind::UpgradeDelayed, "");
        raise!(conditions, Kind::NoLeader.after(HOUR), "");
        assert_eq!(names(&conditions), ["no_leader", "disk_almost_full"]);
        assert!(!conditions.clear(Kind::NoLeader), "it was not logged");
        assert!(conditions.clear(Kind::DiskAlmostFull) && !conditions.clear(Kind::DiskAlmostFull));
        assert_eq!(names(&conditions), [""; 0]);
    }

    #[test]
    fn groups_and_subjects_have_their_own_conditions() {
        let server = Conditions::new(discard());
        let [a, b] = ["a", "b"].map(|name| server.of_group(name));
        for conditions in [&a, &b, &server.about("n2"), &server.about("n3")] {
            raise!(conditions, Kind::DiskFull, "");
        }
        server.about("n2").clear(Kind::DiskFull);
        assert_eq!(names(&a), ["disk_full n3", "disk_full a"]);
        a.forget();
        assert_eq!(names(&server), ["disk_full n3", "disk_full b"]);
    }

    #[test]
    fn an_event_ends_by_itself_and_a_state_does_not() {
        let conditions = Conditions::new(discard());
        raise!(conditions, Kind::Overloaded, "");
        raise!(conditions, Kind::DiskFull, "");
        let registry = &conditions.0.registry;
        assert!(registry.expire(Duration::from_secs(59)).is_empty());
        assert!(registry.expire(HOUR)[0].text.contains("keeps up again"));
        assert_eq!(names(&conditions), ["disk_full"]);
        assert!(registry.expire(2 * HOUR).is_empty() && registry.table.lock().records.len() == 1);
    }

    #[test]
    fn strangers_cannot_raise_more_and_more_conditions() {
        let conditions = Conditions::new(discard());
        (0..1_000).for_each(|node| raise!(conditions.about(node), Kind::CallerRefused, ""));
        raise!(conditions, Kind::NotListening, "");
        assert_eq!(conditions.0.registry.table.lock().records.len(), SUBJECTS_MAX as usize + 1);
        assert_eq!(conditions.list().len(), LISTED_MAX + 1);
    }
}
