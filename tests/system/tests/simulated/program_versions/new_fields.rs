//! Tests the guide's rule for a new field in the state, in each situation where an old binary loads a new one's state.

use std::time::Duration;

use quorate::Replicated;
use serde::{Deserialize, Serialize};

use super::builder;
use crate::support::*;

/// Declares a state machine that sums its commands. Any other fields are set when version 2 begins.
macro_rules! release {
    ($name:ident, $version:literal $(, $(#[$attribute:meta])? $field:ident: $type:ty = $value:expr)*) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        #[serde(default)]
        struct $name {
            sum: u64,
            $($(#[$attribute])? $field: $type,)*
        }

        impl Replicated for $name {
            type Command = u64;
            type Reply = u64;
            type Query = ();
            type Answer = ();
            const VERSION: u32 = $version;

            fn apply(&mut self, amount: u64) -> u64 {
                self.sum += amount;
                self.sum
            }

            fn query(&self, (): ()) {}

            fn begin_version(&mut self, _version: u32) {
                $(self.$field = $value;)*
            }
        }
    };
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum Mode {
    #[default]
    Normal,
    Strict,
}

release!(Old, 1);
release!(Careless, 2, mode: Mode = Mode::Strict);
release!(
    New,
    2,
    mode: Option<Mode> = Some(Mode::Strict),
    #[serde(skip_serializing_if = "Duration::is_zero")]
    grace: Duration = SECOND
);

/// Upgrades the first of two servers, which then takes a snapshot. Returns that server stopped, and the other running.
fn snapshot_with<R: Replicated<Command = u64> + Default>() -> (String, quorate::Server<Old>) {
    let addresses: [String; 2] = addresses();
    let builders = addresses.each_ref().map(|address| server(address).cluster(&addresses));
    let [first, second] = start::<Old, 2>(builders).map(Result::unwrap);
    first.stop().unwrap();
    let upgraded = server(&addresses[0]).start(R::default()).unwrap();
    upgraded.call(450).unwrap();
    upgraded.admin().compact().unwrap();
    upgraded.stop().unwrap();
    (addresses[0].clone(), second)
}

#[test]
fn rollback_starts_only_if_the_new_field_is_optional_or_omitted() {
    simulate(|| {
        let (address, _other) = snapshot_with::<New>();
        assert_eq!(server(&address).start(Old::default()).unwrap().call(1), Ok(451));
    });
    simulate(|| {
        let (address, _other) = snapshot_with::<Careless>();
        let error = server(&address).start(Old::default()).unwrap_err();
        assert_contains(
            &error,
            "run that build, where a new field must be an `Option` or have `skip_serializing_if`",
        );
        assert_eq!(server(&address).start(Careless::default()).unwrap().call(1), Ok(451));
    });
}

#[test]
fn old_follower_loads_a_new_leaders_snapshot_and_the_upgrade_completes() {
    simulate(|| {
        let addresses: [String; 3] = addresses();
        let builders = addresses.each_ref().map(|address| server(address).cluster(&addresses));
        for old in start::<Old, 3>(builders) {
            old.unwrap().stop().unwrap();
        }
        let start_new = || [0, 1].map(|at| builder(&addresses[at]).start(New::default()).unwrap());
        let new = start_new();
        for _ in 0..450 {
            new[0].call(1).unwrap();
        }
        // After a restart, the compacted entries are no longer in memory either.
        drop(new);
        let _new = start_new();

        let old = server(&addresses[2]).start(Old::default()).unwrap();
        assert_eq!(old.read(|state| state.sum), Ok(450));
        wait_until("it reports the snapshot", || old.status().unwrap().counters.snapshots_restored == 1);
        old.stop().unwrap();
        let last = server(&addresses[2]).start(New::default()).unwrap();
        wait_until("version 2 begins", || last.read(|state| state.grace) == Ok(SECOND));
    });
}

#[test]
fn old_server_joins_a_group_that_a_new_one_creates() {
    simulate(|| {
        let (address, old) = snapshot_with::<New>();
        let new = server(&address).start(New::default()).unwrap();
        let created = new.group("savings").start(New::default()).unwrap();
        let joined = old.group("savings").start(Old::default()).unwrap();
        assert_eq!(created.call(7), Ok(7));
        assert_eq!(joined.read(|state| state.sum), Ok(7));
    });
}
