//! Tests the storage conformance suite: `MemStorage` passes, and each buggy storage violates the expected
//! rule.

#![expect(clippy::unwrap_used, reason = "a test should fail at once if an assumption is wrong")]

mod buffered;
mod buggy_storages;

use std::{cell::RefCell, collections::HashMap};

use buggy_storages::{Flaw, Flawed};
use quorate_consensus::{
    MemStorage, Membership,
    conformance::{Violations, check, check_durable},
};

#[test]
fn mem_storage_conforms() {
    check(MemStorage::with_membership).unwrap();
}

/// Returns a function that opens in-memory storages with this bug. A storage that is opened again still has
/// its contents.
fn with_flaw(flaw: Flaw) -> impl FnMut(&str, Membership) -> Flawed {
    let disks = RefCell::new(HashMap::<String, MemStorage>::new());
    move |place, initial_members| {
        let mut disks = disks.borrow_mut();
        let is_new = !disks.contains_key(place);
        let disk = disks
            .entry(place.to_owned())
            .or_insert_with(|| MemStorage::with_membership(initial_members.clone()));
        Flawed::open(disk.clone(), flaw, initial_members, is_new)
    }
}

#[test]
fn storage_without_flaw_conforms() {
    check_durable(with_flaw(Flaw::None)).unwrap();
}

#[test]
fn volatile_storage_with_a_flaw_does_not_conform() {
    let new = |members: Membership| {
        Flawed::open(MemStorage::with_membership(members.clone()), Flaw::LastIsExcluded, members, true)
    };
    assert!(check(new).is_err());
}

fn broken_rules(flaw: Flaw) -> Vec<&'static str> {
    let broken = check_durable(with_flaw(flaw)).err();
    broken.iter().flat_map(Violations::rules).map(|violation| violation.rule).collect()
}

#[test]
fn each_buggy_storage_violates_its_expected_rule() {
    let mut missed = Vec::new();
    for (flaw, words) in buggy_storages::ALL {
        let found = broken_rules(*flaw);
        if !found.iter().any(|found| found.contains(words)) {
            missed.push(format!("{flaw:?} should break `{words}`, and breaks {found:#?}"));
        }
    }
    for (flaw, words) in buggy_storages::FOUND_BY_ONE_RULE {
        let found = broken_rules(*flaw);
        if !matches!(found[..], [only] if only.contains(words)) {
            missed.push(format!("{flaw:?} should break only `{words}`, and breaks {found:#?}"));
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn report_lists_all_violations_with_observed_values() {
    let broken = check_durable(with_flaw(Flaw::LastIsExcluded)).unwrap_err();
    assert!(broken.rules().len() > 1);
    let report = broken.to_string();
    assert!(report.contains("`entries` returns the range from `first` to `last`, inclusive"), "{report}");
    assert!(report.contains("the result for entries 1 to 5 is"), "{report}");
    assert_eq!(format!("{broken:?}"), format!("Violations: {report}"), "`unwrap` tells it all");
}
