//! Tests clients and servers that run different application versions.

use std::{
    collections::{BTreeSet, VecDeque},
    marker::PhantomData,
};

use quorate::{Consistency, Group, Pending, client::CallError, node::RejectionReason::UnknownCommand};
use quorate_simulator::os::Process;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::*;

/// Counts its commands, whatever they are.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(bound = "")]
struct Counter<C>(u64, PhantomData<fn(C)>);

impl<C: Clone + Serialize + DeserializeOwned + 'static> Replicated for Counter<C> {
    type Command = C;
    type Reply = u64;
    type Query = C;
    type Answer = u64;

    fn apply(&mut self, _command: C) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, _query: C) -> u64 {
        self.0
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum Old {
    #[default]
    Count,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum New {
    #[default]
    Count,
    Erase,
}

#[test]
fn upgraded_client_waits_for_server_upgrade() {
    simulate(|| {
        let addresses = addresses::<1>();
        let old = server(&addresses[0]).start(Counter::<Old>::default()).unwrap();
        let client = client::<Counter<New>>(&addresses);
        assert_eq!(client.call(New::Count), Ok(1));
        let impatient = client.with_timeout(SECOND);
        for request in [Group::call, Group::query] {
            let error = takes(SECOND..SECOND + MILLISECOND, || request(&impatient, New::Erase)).unwrap_err();
            assert!(matches!(error, CallError::Rejected(it) if it.reason == UnknownCommand));
            assert!(error.to_string().contains("upgrade all servers"), "{error}");
        }

        let (mut call, mut query) = (client.call_async(New::Erase), client.query_async(New::Erase));
        assert!(call.wait(SECOND).is_err() && query.wait(SECOND).is_err());
        old.stop().unwrap();
        let _new = server(&addresses[0]).start(Counter::<New>::default()).unwrap();
        assert_eq!(call.wait(TIMEOUT), Ok(2));
        // The query is concurrent with the command, so it may come before or after it.
        assert!(matches!(query.wait(TIMEOUT), Ok(1 | 2)));
        assert_eq!(client.query(New::Erase), Ok(2));
    });
}

#[test]
fn query_unknown_to_an_older_server_fails_and_halts_nothing() {
    simulate(|| {
        let addresses = addresses::<1>();
        let old = server(&addresses[0]).start(Counter::<Old>::default()).unwrap();
        let client = client::<Counter<New>>(&addresses).with_timeout(SECOND);
        let results = [
            client.query(New::Erase),
            client.with_background_reads().query(New::Erase),
            client.watch(New::Erase, &0),
        ];
        for result in results {
            let error = result.unwrap_err();
            assert!(matches!(error, CallError::Rejected(it) if it.reason == UnknownCommand), "{error}");
            assert!(!error.may_have_taken_effect());
        }
        assert_eq!(client.call(New::Count), Ok(1));
        assert_eq!(client.query(New::Count), Ok(1));
        assert!(old.server_status().failures.is_empty());
    });
}

#[test]
fn status_shows_supported_versions() {
    simulate(|| {
        let addresses = addresses();
        let [first, second, _third] = start_version_1(&addresses);
        first.stop().unwrap();
        let first = server(&addresses[0]).start(version_3::Points::default()).unwrap();
        let versions = [first.server_status(), second.server_status()]
            .map(|report| (report.main.state_version, report.main.known_state_version));
        assert_eq!(versions, [(1, 3), (1, 1)]);
    });
}

#[test]
fn old_application_stops_at_version_switch_without_data_loss() {
    simulate(|| {
        let old = || lone_server().start(version_1::Points::default()).unwrap();
        let new = || lone_server().start(version_2::Points::default()).unwrap();
        assert_eq!(old().call(version_1::Command::Buy { cents: 150 }), Ok(1));
        let server = new();
        wait_until("version 2 has begun", || server.state_version() == Some(2));
        assert_eq!(server.call(version_2::Command::Buy { cents: 150 }), Ok(3));
        drop(server);

        // Restart five times, because crash loop detection would blame a call at the fourth start.
        for _ in 0..5 {
            let server = old();
            let reason = eventually("the old program stops", || server.stop_reason()).to_string();
            assert!(reason.contains("upgrade it to support version 2"), "{reason}");
        }
        assert_eq!(new().call(version_2::Command::Buy { cents: 150 }), Ok(5));
    });
}

#[test]
fn old_application_rejects_newer_snapshot() {
    simulate(|| {
        let builder = lone_server().configure(|config| config.node.compact_after_bytes = 1_000);
        let server = builder.start(version_2::Points::default()).unwrap();
        wait_until("version 2 has begun", || server.state_version() == Some(2));
        // The next snapshot may have begun before the switch.
        let enough = server.status().unwrap().counters.snapshots_created + 2;
        wait_until("a snapshot has version 2", || {
            server.call(version_2::Command::Buy { cents: 150 }).unwrap();
            server.status().unwrap().counters.snapshots_created >= enough
        });
        drop(server);

        let error = lone_server().start(version_1::Points::default()).unwrap_err();
        assert!(matches!(error, ServerError::ApplicationTooOld { .. }), "{error}");
    });
}

const GOOD_COMMANDS: u64 = 20_000;

/// Pipelines good commands. After each `interval` of them, a thread blocks in an unknown command, until there are
/// `threads`. Returns the number of entries.
fn beside_unknown_commands(threads: u64, interval: u64) -> u64 {
    let addresses = addresses::<1>();
    let old = server(&addresses[0]).start(Counter::<Old>::default()).unwrap();
    let client = client::<Counter<New>>(&addresses).with_timeout(6 * TIMEOUT);
    let mut blocked = Vec::new();
    let mut in_flight = VecDeque::new();
    for number in 0..GOOD_COMMANDS + 1_024 {
        if number % interval == 0 && number / interval < threads {
            let client = client.clone();
            blocked.push(spawn(move || client.call(New::Erase)));
        }
        if number >= 1_024 {
            let mut oldest: Pending<u64> = in_flight.pop_front().unwrap();
            assert_eq!(oldest.wait(TIMEOUT), Ok(number - 1_023));
        }
        if number < GOOD_COMMANDS {
            in_flight.push_back(client.call_async(New::Count));
        }
    }
    sleep(SECOND);
    let entries = old.status().unwrap().core.last_index.0;
    old.stop().unwrap();
    let _new = server(&addresses[0]).start(Counter::<New>::default()).unwrap();
    let replies: BTreeSet<_> = blocked.into_iter().map(|join| join().unwrap()).collect();
    assert!(replies.into_iter().eq(GOOD_COMMANDS + 1..=GOOD_COMMANDS + threads));
    entries
}

#[test]
fn calls_that_wait_for_an_upgrade_cost_no_entries() {
    for (threads, interval) in [(1, 1), (32, 500)] {
        simulate(|| {
            let entries = beside_unknown_commands(threads, interval);
            assert!(entries < GOOD_COMMANDS + 10, "{entries} entries with {threads} threads");
        });
    }
}

#[test]
fn command_that_only_the_follower_knows_holds_up_no_other() {
    simulate(|| {
        let addresses = addresses::<2>();
        let (old, first) = (server(&addresses[0]), addresses[0].clone());
        drop(old.start(Counter::<Old>::default()).unwrap());
        let old = server(&first).join(&first).start(Counter::<Old>::default()).unwrap();
        let new = server(&addresses[1]).join(&first).learner().start(Counter::<New>::default()).unwrap();

        // Nobody waits for the unknown commands.
        let commands = [New::Count, New::Erase, New::Count, New::Erase, New::Erase, New::Count];
        let [first, unknown, second, _, _kept, last] = commands.map(|command| new.call_async(command));
        assert_eq!([last, second, first].map(block_on), [Ok(3), Ok(2), Ok(1)]);
        let error = block_on(unknown).unwrap_err();
        assert!(matches!(error, CallError::Rejected(it) if it.reason == UnknownCommand), "{error}");

        let caller = new.clone();
        let blocked = spawn(move || caller.call(New::Erase));
        sleep(SECOND);
        assert_eq!(new.call(New::Count), Ok(4));
        old.stop().unwrap();
        let _upgraded = server(&addresses[0]).start(Counter::<New>::default()).unwrap();
        assert_eq!(blocked(), Ok(5));
        assert_eq!(new.with_consistency(Consistency::Local).query(New::Count), Ok(5));
    });
}

#[test]
fn client_that_reaches_only_a_follower_learns_why_the_leader_rejects_a_command() {
    simulate(|| {
        let [leader, follower, _] = ON_MACHINES;
        let (leader_machine, follower_machine) = (machine(1), machine(2));
        let old =
            start_on_machine::<Counter<Old>>(&leader_machine, |builder| builder).join().unwrap().unwrap();
        old.run(|server| server.stop().unwrap());
        let _old = start_on_machine::<Counter<Old>>(&leader_machine, move |builder| builder.join(leader));
        let new = start_on_machine::<Counter<New>>(&follower_machine, move |builder| {
            builder.join(leader).learner()
        });
        new.join().unwrap().unwrap().run(|server| server.wait_ready(TIMEOUT).unwrap());
        os().block(Process::current().machine().host(), leader_machine.host());

        let client = client::<Counter<New>>(&[follower]);
        let [first, unknown, last] =
            [New::Count, New::Erase, New::Count].map(|command| client.call_async(command));
        assert_eq!([last, first].map(block_on), [Ok(2), Ok(1)]);
        let error = block_on(unknown).unwrap_err();
        assert!(matches!(error, CallError::Rejected(it) if it.reason == UnknownCommand), "{error}");
    });
}

#[test]
fn unknown_command_is_rejected_definitely_if_its_batch_is_proposed_in_parts() {
    simulate(|| {
        let addresses = addresses::<1>();
        let builder = server(&addresses[0]).configure(|config| config.max_client_commands = 2);
        let _old = builder.start(Counter::<Old>::default()).unwrap();
        let client = client::<Counter<New>>(&addresses);
        let commands = [New::Count, New::Count, New::Erase, New::Count];
        let [first, second, unknown, last] = commands.map(|command| client.call_async(command)).map(block_on);
        assert_eq!([first, second, last], [Ok(1), Ok(2), Ok(3)]);
        assert!(
            matches!(unknown, Err(CallError::Rejected(it)) if it.reason == UnknownCommand),
            "{unknown:?}"
        );
    });
}
