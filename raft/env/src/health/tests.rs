//! Tests when conditions and events are shown and logged.

use super::*;
use crate::logging::discard;

const HOUR: Duration = Duration::from_secs(3600);

const SECOND: Duration = Duration::from_secs(1);

/// Raises the condition once per second throughout `seconds`, and returns the times at which it warns.
fn warnings(alert: &mut Alert, delay: u32, seconds: std::ops::Range<u32>) -> Vec<u32> {
    seconds.filter(|second| alert.raise(*second * SECOND, delay * SECOND)).collect()
}

#[test]
fn warnings_for_a_persistent_condition_back_off() {
    assert_eq!(warnings(&mut Alert::default(), 0, 5..400), [5, 15, 35, 75, 155, 315]);
    let in_a_day = warnings(&mut Alert::default(), 0, 0..86_400);
    assert!((20..=35).contains(&in_a_day.len()), "expected about one per hour: {in_a_day:?}");
}

#[test]
fn recovery_is_logged_once_and_only_after_a_warning() {
    let mut alert = Alert::default();
    assert_eq!(warnings(&mut alert, 5, 0..5), [0; 0], "no warning during the delay");
    assert_eq!(alert.clear(5 * SECOND), None);
    assert_eq!(warnings(&mut alert, 5, 10..17), [15]);
    assert_eq!(alert.clear(17 * SECOND), Some(7 * SECOND));
    assert_eq!(alert.clear(18 * SECOND), None);
    assert!(!alert.is_obsolete(76 * SECOND) && alert.is_obsolete(77 * SECOND));
}

#[test]
fn warnings_for_a_flapping_condition_are_rate_limited() {
    let mut alert = Alert::default();
    let lines = (0..50).filter(|second| {
        let now = *second * SECOND;
        if second % 2 == 0 { alert.raise(now, Duration::ZERO) } else { alert.clear(now).is_some() }
    });
    assert_eq!(lines.collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 22, 23, 34, 35, 46, 47]);
    assert!(resolution(Kind::DiskFull, None, SECOND, alert.is_flapping()).ends_with("may be 10s late"));
    // Once the condition stops flapping and persists, the next warning follows promptly.
    assert_eq!(warnings(&mut alert, 0, 50..70), [57, 67]);
    // After a quiet minute, relapses are logged at once again.
    alert.clear(70 * SECOND);
    assert_eq!(warnings(&mut alert, 0, 130..131), [130]);
    alert.clear(131 * SECOND);
    assert_eq!(warnings(&mut alert, 0, 132..133), [132]);
}

fn names(conditions: &Conditions) -> Vec<String> {
    let name = |it: Condition| {
        let about = it.group.or(it.server.map(|server| server.to_string()));
        format!("{} {}", it.kind, about.unwrap_or_default()).trim().to_owned()
    };
    conditions.list().into_iter().map(name).collect()
}

#[test]
fn critical_conditions_are_listed_first_and_without_delay() {
    let conditions = Conditions::new(discard());
    raise!(conditions, Kind::DiskAlmostFull, "");
    raise!(conditions, Kind::UpgradeDelayed, "");
    raise!(conditions.after(HOUR), Kind::NoLeader, "");
    assert_eq!(names(&conditions), ["no_leader", "disk_almost_full"]);
    assert!(!conditions.clear(Kind::NoLeader), "the condition was never logged");
    assert!(conditions.clear(Kind::DiskAlmostFull) && !conditions.clear(Kind::DiskAlmostFull));
    assert_eq!(names(&conditions), [""; 0]);
}

#[test]
fn conditions_are_scoped_by_group_and_peer() {
    let server = Conditions::new(discard());
    let [a, b] = ["a", "b"].map(|name| server.of_group(name));
    for conditions in [&a, &b, &server.about(NodeId(2)), &server.about(NodeId(3))] {
        raise!(conditions, Kind::DiskFull, "");
    }
    server.about(NodeId(2)).clear(Kind::DiskFull);
    assert_eq!(names(&a), ["disk_full n3", "disk_full a"]);
    a.forget();
    assert_eq!(names(&server), ["disk_full n3", "disk_full b"]);
}

#[test]
fn replace_clears_only_conditions_of_the_given_kinds() {
    let server = Conditions::new(discard());
    let stalled = |group| (server.of_group(group), Kind::ReplicaStalled, String::new());
    raise!(server.of_group("a"), Kind::DiskFull, "");
    server.replace(&[Kind::ReplicaStalled], &[stalled("a"), stalled("b")]);
    server.replace(&[Kind::ReplicaStalled], &[stalled("b")]);
    assert_eq!(names(&server), ["disk_full a", "replica_stalled b"]);
}

#[test]
fn list_limit_never_drops_main_group() {
    let server = Conditions::new(discard());
    for group in (0..100).map(|number| format!("a{number}")).chain([MAIN_NAME.to_owned()]) {
        raise!(server.of_group(&group), Kind::NoLeader, "");
    }
    assert_eq!((names(&server).len(), &names(&server)[0][..]), (LISTED_MAX, "no_leader main"));
}

#[test]
fn event_is_rate_limited_and_raises_no_condition() {
    let conditions = Conditions::new(discard());
    assert_eq!([0; 3].map(|_| conditions.count_event("overloaded")), [true, false, false]);
    assert!(!conditions.after(HOUR).count_event("unattached"), "no warning during the delay");
    assert_eq!(names(&conditions), [""; 0]);
}

#[test]
fn kind_from_a_newer_release_is_decoded_as_unknown() {
    assert_eq!(serde_json::from_str::<Kind>("\"disk_on_fire\"").unwrap(), Kind::Unknown);
}
