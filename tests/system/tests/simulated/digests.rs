//! Tests that diverged replicas are detected and rebuilt, without false positives.
//!
//! The tests cause divergence through the standard library's randomized hashing, which the seed does not
//! control.

use std::{
    cell::Cell,
    collections::{HashMap, HashSet},
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use quorate::{
    LocalGroup, NodeId, Replicated, Server,
    admin::{Admin, Comparison},
    state::Digest,
};
use serde::{Deserialize, Serialize, Serializer, ser::Error as _};

use crate::support::*;

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Jobs {
    waiting: HashMap<u64, HashSet<u64>>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Change {
    Add(u64),
    RemoveAny,
    AddRandom,
}

impl Replicated for Jobs {
    type Command = Change;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, change: Change) {
        match change {
            Change::Add(count) => self.waiting.extend((0..count).map(|job| (job, (0..job % 9).collect()))),
            Change::RemoveAny => {
                let any = self.waiting.keys().next().copied();
                self.waiting.retain(|job, _| Some(*job) != any);
            }
            Change::AddRandom => drop(self.waiting.insert(RandomState::new().hash_one(0), HashSet::new())),
        }
    }

    fn query(&self, (): ()) {}
}

/// The program after an update that has added a field, but no version.
#[derive(Clone, Default, Serialize, Deserialize)]
struct JobsWithLimit {
    #[serde(flatten)]
    jobs: Jobs,
    #[serde(default)]
    limit: u64,
}

impl Replicated for JobsWithLimit {
    type Command = Change;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, change: Change) {
        self.jobs.apply(change);
    }

    fn query(&self, (): ()) {}
}

/// A state that supplies no digest.
#[derive(Clone, Serialize, Deserialize)]
struct Opaque;

impl Replicated for Opaque {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn digest(&self) -> Option<Digest> {
        None
    }

    fn query(&self, (): ()) {}
}

/// Draws a number when its time has run out.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Timer(Option<Duration>, u64);

impl Replicated for Timer {
    type Command = Duration;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, time: Duration) {
        self.0 = Some(time);
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0 = self.0.map(|rest| rest.saturating_sub(passed));
        if self.0.take_if(|rest| rest.is_zero()).is_some() {
            self.1 = RandomState::new().hash_one(0);
        }
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.0
    }

    fn query(&self, (): ()) {}
}

const OFTEN: Option<Duration> = Some(Duration::from_millis(100));

/// Starts three servers that compare their replicas at this interval.
fn comparing_cluster(interval: Option<Duration>) -> ([String; 3], [Server<Jobs>; 3], Admin) {
    let addresses = addresses();
    let (servers, admin) = (cluster_with(&addresses, |it| it.verify_interval = interval), admin(&addresses));
    (addresses, servers, admin)
}

fn restart<R: Replicated + Default>(
    old: &Server<Jobs>,
    address: &str,
    interval: Option<Duration>,
) -> Server<R> {
    old.stop().unwrap();
    server(address).configure(|config| config.verify_interval = interval).start(R::default()).unwrap()
}

fn groups<R: Replicated>(servers: &[Server<Jobs>], name: &str, state: &R) -> Vec<LocalGroup<R>> {
    servers.iter().map(|server| server.group(name).start(state.clone()).unwrap()).collect()
}

fn verify(admin: &Admin, group: &str) -> Comparison {
    admin.verify().unwrap().into_iter().find(|comparison| comparison.group == group).unwrap()
}

fn state(replica: &LocalGroup<Jobs>) -> Jobs {
    replica.read(Jobs::clone).unwrap()
}

fn states(comparison: &Comparison) -> Vec<Vec<u64>> {
    comparison.states.iter().map(|servers| servers.iter().map(|server| server.0).collect()).collect()
}

fn has_alarm<R: Replicated>(server: &Server<R>) -> bool {
    !server.server_status().divergences.is_empty()
}

#[test]
fn nondeterministic_timer_is_found_without_a_further_command() {
    simulate(|| {
        let (_, servers, _) = comparing_cluster(OFTEN);
        groups(&servers, "timer", &Timer::default())[0].call(3 * SECOND).unwrap();
        let begin = Instant::now();
        wait_until("it is found", || servers.iter().all(has_alarm));
        assert_between(begin.elapsed(), 3 * SECOND, 4 * SECOND);
    });
}

#[test]
fn hash_map_order_divergence_is_detected_automatically() {
    simulate(|| {
        let (_, servers, admin) = comparing_cluster(OFTEN);
        servers[0].call(Change::Add(1_000)).unwrap();
        let before = verify(&admin, "main");
        assert_eq!(states(&before), [[1, 2, 3]], "equal maps and sets in another order are equal");
        assert!(!servers.iter().any(has_alarm));

        (0..5).for_each(|_| servers[0].call(Change::RemoveAny).unwrap());
        wait_until("all servers report it", || {
            servers
                .iter()
                .all(|server| server.server_status().divergences.iter().any(|it| it.states.len() == 3))
        });
        let report = servers[1].server_status();
        let Comparison { equal_at, index, .. } = report.divergences[0];
        assert!(before.index <= equal_at && equal_at < index, "{before:?}, then {report:?}");
        let entries = format!("{} to {index}", equal_at.next());
        let text = format!("the main group differ (n1 | n2 | n3), starting in entries {entries}");
        assert!(report.conditions.iter().any(|it| it.message.contains(&text)), "{:?}", report.conditions);
        assert!(
            report.events.iter().any(|it| it.kind == "warning" && it.text.contains("starting in entries"))
        );
        let labels = format!(r#"group="main",servers="n1 | n2 | n3",entries="{entries}"}} 1"#);
        assert_contains(&servers[1].metrics().render(), &labels);
    });
}

#[test]
fn rebuild_from_chosen_replica_survives_restart() {
    simulate(|| {
        let ((addresses, servers, admin), name) = (comparing_cluster(None), "with \"quotes\"");
        let named = groups(&servers, name, &Jobs::default());
        servers[0].call(Change::AddRandom).unwrap();
        named[0].call(Change::AddRandom).unwrap();
        assert_eq!(states(&verify(&admin, "main")), [[1], [2], [3]]);
        assert!(admin.group(name).verify().unwrap().differs());
        wait_until("it is a metric", || servers[0].metrics().render().contains(r#"group="with \"quotes\"""#));
        let chosen = [state(&servers[2]), state(&named[1])];

        let rebuild =
            |group: &str, server: &str, from: &str| admin.group(group).replica(server).rebuild_from(from);
        assert_contains(&rejection(rebuild("main", "n1", "n1")), "from itself");
        rebuild("main", "n1", "n3").wait(TIMEOUT).unwrap();
        assert_eq!(states(&verify(&admin, "main")), [vec![1, 3], vec![2]]);
        rebuild("main", "n2", &addresses[2]).wait(TIMEOUT).unwrap();
        ["n1", "n3"].iter().for_each(|server| rebuild(name, server, "n2").wait(TIMEOUT).unwrap());
        wait_until("the alarms end", || !servers.iter().any(has_alarm));

        // The chosen replicas would draw other numbers if they applied their logs again.
        let restarted = [1, 2, 0].map(|at| {
            let server = restart::<Jobs>(&servers[at], &addresses[at], None);
            assert_eq!([state(&server), state(&server.group(name).start(Jobs::default()).unwrap())], chosen);
            server
        });
        restarted[2].call(Change::Add(3)).unwrap();
        assert_eq!(["main", name].map(|group| states(&verify(&admin, group))), [[[1, 2, 3]]; 2]);
    });
}

#[test]
fn replica_keeps_its_state_if_its_rebuild_is_rejected() {
    simulate(|| {
        let (_, servers, admin) = comparing_cluster(None);
        let named = groups(&servers[..2], "jobs", &Jobs::default());
        named[0].call(Change::AddRandom).unwrap();
        let own = state(&named[0]);
        let error = rejection(admin.group("jobs").replica("n1").rebuild_from("n3"));
        assert!(error.contains("was not rebuilt") && error.contains("is not running the group"), "{error}");
        named[0].call(Change::Add(0)).unwrap();
        assert_eq!(state(&named[0]), own);
    });
}

thread_local! {
    /// How often a [`FailingEncoding`] can still be encoded.
    static ENCODINGS_LEFT: Cell<u64> = const { Cell::new(u64::MAX) };
}

/// A state whose encoding can fail after a megabyte.
#[derive(Clone, Default, Serialize, Deserialize)]
struct FailingEncoding {
    padding: String,
    #[serde(serialize_with = "encode_or_fail")]
    count: Cell<u64>,
}

fn encode_or_fail<S: Serializer>(value: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
    let left = ENCODINGS_LEFT.get().checked_sub(1).ok_or_else(|| S::Error::custom("it breaks off"))?;
    ENCODINGS_LEFT.set(left);
    value.serialize(serializer)
}

impl Replicated for FailingEncoding {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {
        self.padding = "x".repeat(1 << 20);
        *self.count.get_mut() += 1;
    }

    fn query(&self, (): ()) {}
}

#[test]
fn interrupted_rebuild_keeps_local_data() {
    simulate(|| {
        let (_, servers, admin) = comparing_cluster(None);
        let replicas = groups(&servers, "counter", &FailingEncoding::default());
        let wrong = &replicas[0];
        wrong.read(|state| state.count.set(100)).unwrap();
        // A source saves its state as a snapshot, so the wrong count survives a restart of the replica.
        admin.group("counter").replica("n3").rebuild_from("n1").wait(TIMEOUT).unwrap();
        let count = || wrong.read(|state| state.count.get()).unwrap();
        let mut copies_begun = 0;
        // Each encoding fails in turn: first those for the source's snapshot, and then the copy.
        for round in 1..30 {
            wrong.call(()).unwrap();
            assert_eq!(count(), 100 + round);
            ENCODINGS_LEFT.set(round - 1);
            let result = admin.group("counter").replica("n1").rebuild_from("n2").wait(TIMEOUT);
            ENCODINGS_LEFT.set(u64::MAX);
            let Err(error) = result else {
                assert_eq!(count(), round);
                assert!(copies_begun > 0, "no copy has broken off");
                return;
            };
            assert_contains(&error.to_string(), "was not rebuilt");
            let before_copy = ["cannot fetch the state from", "source n2"];
            if !before_copy.iter().any(|text| error.to_string().contains(text)) {
                copies_begun += 1;
            }
        }
        panic!("no rebuild succeeds");
    });
}

#[test]
fn idle_group_is_compared_and_quiesces_again() {
    simulate(|| {
        let (_, servers, admin) = comparing_cluster(Some(4 * SECOND));
        let named = groups(&servers, "idle", &Jobs::default());
        named[0].call(Change::AddRandom).unwrap();
        let is_quiesced = || named.iter().all(|group| group.status().unwrap().is_quiesced);
        wait_until("the group is quiesced", is_quiesced);
        assert!(!servers.iter().any(has_alarm), "the group quiesces before it is due");
        wait_until("it is found", || servers.iter().all(has_alarm));
        assert_eq!(verify(&admin, "idle").states.len(), 3);
        wait_until("the group is quiesced again", is_quiesced);
    });
}

#[test]
fn new_field_raises_no_alarm_during_rolling_upgrade() {
    simulate(|| {
        let (addresses, servers, admin) = comparing_cluster(OFTEN);
        servers[0].call(Change::Add(20)).unwrap();
        let update = |at: usize| {
            assert!(!has_alarm(&servers[at]));
            let updated = restart::<JobsWithLimit>(&servers[at], &addresses[at], OFTEN);
            updated.read(|_| ()).unwrap();
            updated
        };
        let (third, comparison) = (update(2), verify(&admin, "main"));
        assert_eq!(states(&comparison), [[1, 2]]);
        assert_contains(&comparison.unchecked[&NodeId(3)], "a different binary");
        let updated = [update(0), update(1), third];
        assert_eq!(states(&verify(&admin, "main")), [[1, 2, 3]]);
        let events = updated.iter().flat_map(|server| server.server_status().events);
        assert_eq!(events.filter(|event| event.text.contains("differ")).count(), 0);
    });
}

#[test]
fn state_without_a_digest_is_reported_as_unchecked() {
    simulate(|| {
        let (_, servers, admin) = comparing_cluster(None);
        groups(&servers, "opaque", &Opaque)[0].call(()).unwrap();
        let comparison = verify(&admin, "opaque");
        assert!(comparison.states.is_empty() && comparison.unchecked.len() == 3, "{comparison}");
        comparison.unchecked.values().for_each(|reason| assert_contains(reason, "supplies no digest"));
        assert_eq!(servers[0].server_status().replicas_without_digest, 1);
    });
}

/// A [`Hold`] of this word stops the digests of [`Hanging`].
const DIGEST: &str = "(digest)";

/// A state whose digest hangs on the replicas where a read has set the flag.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Hanging {
    #[serde(skip)]
    hangs: Cell<bool>,
}

impl Replicated for Hanging {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn digest(&self) -> Option<Digest> {
        if self.hangs.get() {
            Hold::wait(DIGEST);
        }
        Replicated::digest(&Jobs::default())
    }

    fn query(&self, (): ()) {}
}

/// Makes the main group differ, after the digests of these groups have begun to hang on some servers.
fn find_difference_while_digests_hang(names: &[&str], hangs_on: [bool; 3]) {
    let servers: [Server<Jobs>; 3] = cluster_with(&addresses(), |_| {});
    let hold = Hold::new(DIGEST);
    for name in names {
        let replicas = groups(&servers, name, &Hanging::default());
        for (replica, hangs) in replicas.iter().zip(hangs_on) {
            replica.read(move |state| state.hangs.set(hangs)).unwrap();
        }
        replicas[0].call(()).unwrap();
    }
    within(30 * SECOND, "a digest hangs", || (hold.calls() > 0).then_some(()));
    // The other groups are due by now, so their digests begin before the next one of the main group.
    sleep(2 * SECOND);
    servers[0].call(Change::AddRandom).unwrap();
    within(120 * SECOND, "all servers report the difference", || {
        sleep(SECOND);
        servers.iter().all(has_alarm).then_some(())
    });
    assert_eq!(servers[0].server_status().divergences[0].group, "main");
}

#[test]
fn divergence_is_detected_despite_hung_digest_on_one_server() {
    simulate(|| find_difference_while_digests_hang(&["a"], [true, false, false]));
}

#[test]
fn divergence_is_detected_despite_hung_digest_on_all_servers() {
    simulate(|| find_difference_while_digests_hang(&["a"], [true; 3]));
}

#[test]
fn divergence_is_detected_despite_hung_digests_in_three_groups() {
    simulate(|| find_difference_while_digests_hang(&["a", "b", "c"], [true; 3]));
}

/// A state machine whose `clone` takes the duration given in the last command. The string makes it large, because a
/// debug build clones a small state for its first commands.
#[derive(Default, Serialize, Deserialize)]
struct SlowClone(Duration, String);

impl Clone for SlowClone {
    fn clone(&self) -> Self {
        sleep(self.0);
        Self(self.0, self.1.clone())
    }
}

impl Replicated for SlowClone {
    type Command = Duration;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, time: Duration) {
        *self = Self(time, "x".repeat(100_000));
    }

    fn query(&self, (): ()) {}
}

#[test]
fn state_with_a_slow_clone_is_compared_once_and_can_be_rebuilt() {
    for time in [3 * SECOND, 12 * SECOND] {
        simulate(|| {
            let (_, servers, admin) = comparing_cluster(None);
            let named = groups(&servers, "slow", &SlowClone::default());
            named[0].call(time).unwrap();
            let begin = Instant::now();
            assert_eq!(states(&admin.group("slow").verify().unwrap()), [[1, 2, 3]]);
            assert_between(begin.elapsed(), time, time + 2 * SECOND);
            // Such a slow entry may make a snapshot due, which needs one more clone.
            named[0].with_timeout(100 * SECOND).call(time).unwrap();
            let took = begin.elapsed();
            sleep(SECOND);
            let snapshots = u32::from(named[0].status().unwrap().counters.snapshots_created > 0);
            assert!(took < time * (1 + snapshots) + 2 * SECOND, "one entry was added");
            admin.group("slow").replica("n2").rebuild_from("n3").wait(100 * SECOND).unwrap();
            // A rebuild ends with a comparison.
            sleep(3 * time);
        });
    }
}

#[test]
fn rebuild_fails_if_the_clone_takes_more_than_a_minute() {
    simulate(|| {
        let (_, servers, admin) = comparing_cluster(None);
        let named = groups(&servers, "slow", &SlowClone::default());
        named[0].call(70 * SECOND).unwrap();
        let error = admin.group("slow").replica("n2").rebuild_from("n3").wait(300 * SECOND).unwrap_err();
        assert_contains(&error.to_string(), "cannot fetch the state from n3");
        for replica in &named {
            assert_eq!(replica.with_timeout(100 * SECOND).read(|state| state.0), Ok(70 * SECOND));
        }
    });
}

/// Each command takes the time that a read has set on its replica.
#[derive(Clone, Default, Serialize, Deserialize)]
struct SlowApply {
    #[serde(skip)]
    time: Cell<Duration>,
}

impl Replicated for SlowApply {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {
        sleep(self.time.get());
    }

    fn digest(&self) -> Option<Digest> {
        Replicated::digest(&Jobs::default())
    }

    fn query(&self, (): ()) {}
}

#[test]
fn replica_with_a_long_backlog_is_reported_as_unchecked() {
    simulate(|| {
        let (_, servers, admin) = comparing_cluster(None);
        let named = groups(&servers[..2], "slow", &SlowApply::default());
        named[0].call(()).unwrap();
        let slow = servers[2].group("slow").start(SlowApply::default()).unwrap();
        slow.read(|state| state.time.set(SECOND)).unwrap();
        for _ in 0..30 {
            named[0].call(()).unwrap();
        }
        let comparison = admin.group("slow").verify().unwrap();
        assert_eq!(states(&comparison), [[1, 2]]);
        assert!(comparison.unchecked.contains_key(&NodeId(3)), "{comparison}");

        slow.with_timeout(100 * SECOND).read(|_| ()).unwrap();
        assert_eq!(states(&admin.group("slow").verify().unwrap()), [[1, 2, 3]]);
    });
}

/// Starts a voter and a read replica, and creates a single-replica group on the voter. Returns the servers,
/// and the two copies of that group, which differ.
fn diverged_single_replica_group(earlier_groups: usize) -> ([Server<Jobs>; 2], [LocalGroup<Jobs>; 2]) {
    let [first, second] = &addresses();
    let voter = growable(first).start(Jobs::default()).unwrap();
    let learner = server(second).join(first).learner().start(Jobs::default()).unwrap();
    let servers = [voter, learner];
    for number in 0..earlier_groups {
        groups(&servers, &format!("earlier-{number}"), &Jobs::default())[0].call(Change::AddRandom).unwrap();
    }
    let start = |server: &Server<Jobs>| server.group("jobs").on([first]).start(Jobs::default()).unwrap();
    let copies = servers.each_ref().map(start);
    copies[0].call(Change::AddRandom).unwrap();
    assert_ne!(copies[0].read(Jobs::clone).unwrap(), copies[1].read(Jobs::clone).unwrap());
    (servers, copies)
}

/// Promoting the read replica would delete its copy of the group, so the rebuild must work without that.
#[test]
fn single_replica_group_is_rebuilt_from_its_read_replica_while_idle() {
    simulate(|| {
        let ([voter, learner], [diverged, correct]) = diverged_single_replica_group(0);
        let expected = correct.read(Jobs::clone).unwrap();

        let rebuild = || learner.admin().group("jobs").replica(voter.id()).rebuild_from(learner.id());
        let during_commands = rebuild();
        for _ in 0..20 {
            diverged.call(Change::Add(0)).unwrap();
            sleep(100 * MILLISECOND);
        }
        assert_contains(&rejection(during_commands), "stop the group's clients");

        rebuild().wait(TIMEOUT).unwrap();
        assert_eq!(diverged.read(Jobs::clone).unwrap(), expected);
    });
}

/// The other diverged groups need the promotion for their rebuild, and are more than a status lists.
#[test]
fn promotion_is_rejected_while_it_would_delete_a_copy_that_differs() {
    simulate(|| {
        let ([voter, learner], [diverged, correct]) = diverged_single_replica_group(25);
        let expected = correct.read(Jobs::clone).unwrap();
        let admin = voter.admin();
        admin.verify().unwrap();
        sleep(SECOND);
        assert_contains(
            &rejection(admin.group("earlier-0").replica(voter.id()).rebuild_from(learner.id())),
            "promote",
        );

        for operation in [admin.promote(learner.id()), admin.replace(voter.id(), learner.id())] {
            assert_contains(&rejection(operation), "would delete its copy of the group jobs");
        }

        admin.group("jobs").replica(voter.id()).rebuild_from(learner.id()).wait(TIMEOUT).unwrap();
        admin.promote(learner.id()).wait(TIMEOUT).unwrap();
        assert_eq!(diverged.read(Jobs::clone).unwrap(), expected);
    });
}

/// A status lags by up to a tick, so an earlier digest can lie beyond the last index that it shows.
#[test]
fn verification_sees_a_command_that_follows_another_verification_at_once() {
    simulate_seeds(10, || {
        let (_, servers, admin) = comparing_cluster(None);
        servers[0].call(Change::Add(1)).unwrap();
        assert!(!admin.verify().unwrap()[0].differs());
        servers[0].call(Change::AddRandom).unwrap();
        assert!(admin.verify().unwrap()[0].differs());
    });
}
