//! Replicas that differ are found and rebuilt, and equal ones raise no alarm.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher as _, RandomState},
};

use quorate::{
    Consistency, Group,
    admin::{Admin, Comparison},
};

use super::*;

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

    fn apply(&mut self, change: Change) {
        self.jobs.apply(change);
    }
}

/// A state that supplies no digest.
#[derive(Clone, Serialize, Deserialize)]
struct Opaque;

impl Replicated for Opaque {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}

    fn digest(&self) -> Option<quorate::typed::Digest> {
        None
    }
}

struct Setup {
    data: tempfile::TempDir,
    addresses: [String; 3],
    interval: Option<Duration>,
    admin: Admin,
}

const OFTEN: Option<Duration> = Some(Duration::from_millis(100));

impl Setup {
    fn new(interval: Option<Duration>) -> (Self, [Server<Jobs>; 3]) {
        let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses());
        let admin = Admin::builder(addresses.clone()).secret(secret()).timeout(PATIENCE).connect();
        let setup = Self { data, addresses, interval, admin };
        let servers = thread::scope(|scope| {
            let setup = &setup;
            [0, 1, 2].map(|at| scope.spawn(move || setup.start(at))).map(|server| server.join().unwrap())
        });
        (setup, servers)
    }

    fn start<R: Replicated + Default>(&self, at: usize) -> Server<R> {
        let address = &self.addresses[at];
        let builder = server_in(&directory(self.data.path(), address), address).cluster(&self.addresses);
        let builder = builder.logger(quorate::logging::discard());
        let builder = builder.configure(|config| config.verify_interval = self.interval);
        builder.start(R::default()).unwrap().with_timeout(PATIENCE)
    }

    /// Compares the replicas of a group, until no server is too slow for that.
    fn verify(&self, group: &str) -> Comparison {
        let mut found = None;
        wait_until("all replicas take part", || {
            found = self.admin.verify().unwrap().into_iter().find(|comparison| comparison.group == group);
            let is_slow = |reason: &String| !reason.contains("program") && !reason.contains("no digest");
            found.as_ref().is_some_and(|comparison| !comparison.unchecked.values().any(is_slow))
        });
        found.unwrap()
    }

    fn rebuild(&self, group: &str, server: &str, from: &str) {
        self.admin.group(group).replica(server).rebuild_from(from).wait(PATIENCE).unwrap();
    }
}

fn groups<R: Replicated>(servers: &[Server<Jobs>; 3], name: &str, state: &R) -> [Group<R>; 3] {
    servers.each_ref().map(|server| server.group(name).start(state.clone()).unwrap().with_timeout(PATIENCE))
}

/// Returns the state of one replica, when it has applied everything.
fn state(replica: &Group<Jobs>) -> Jobs {
    replica.with_consistency(Consistency::Linearizable).read(Jobs::clone).unwrap()
}

fn states(comparison: &Comparison) -> Vec<Vec<u64>> {
    comparison.states.iter().map(|servers| servers.iter().map(|server| server.0).collect()).collect()
}

#[test]
fn a_timer_that_is_not_deterministic_is_found_without_a_further_command() {
    /// Draws a number when its time has run out.
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Timer(Option<Duration>, u64);

    impl Replicated for Timer {
        type Command = Duration;
        type Reply = ();

        fn apply(&mut self, time: Duration) {
            self.0 = Some(time);
        }

        fn advance_time(&mut self, passed: Duration) {
            self.0 = self.0.map(|rest| rest.saturating_sub(passed));
            if self.0.take_if(|rest| rest.is_zero()).is_some() {
                self.1 = RandomState::new().hash_one(0);
            }
        }

        fn next_deadline(&self) -> Option<Duration> {
            self.0
        }
    }

    let (_setup, servers) = Setup::new(OFTEN);
    let timers = groups(&servers, "timer", &Timer::default());
    timers[0].call(Duration::from_secs(3)).unwrap();
    wait_until("it is found", || servers.iter().all(|server| !server.server_status().differences.is_empty()));
}

#[test]
fn a_command_that_depends_on_the_order_of_a_hash_map_is_found_without_an_operator() {
    let (setup, servers) = Setup::new(OFTEN);
    servers[0].call(Change::Add(1_000)).unwrap();
    let before = setup.verify("main");
    assert_eq!(states(&before), [[1, 2, 3]], "equal maps and sets in another order are equal");
    assert!(servers.iter().all(|server| server.server_status().differences.is_empty()));

    (0..5).for_each(|_| servers[0].call(Change::RemoveAny).unwrap());
    let has_three_states =
        |report: quorate::admin::ServerStatus| report.differences.iter().any(|it| it.states.len() == 3);
    wait_until("all servers report it", || {
        servers.iter().all(|server| has_three_states(server.server_status()))
    });
    let report = servers[1].server_status();
    let Comparison { equal_at, index, .. } = report.differences[0];
    assert!(before.index <= equal_at && equal_at < index, "{before:?}, then {report:?}");
    let text =
        format!("the main group differ (n1 | n2 | n3) since an entry from {} to {index}", equal_at + 1);
    assert!(report.conditions.iter().any(|it| it.message.contains(&text)), "{:?}", report.conditions);
    assert!(
        report.events.iter().any(|event| event.kind == "warning" && event.text.contains("since an entry"))
    );
    let labels =
        format!("group=\"main\",servers=\"n1 | n2 | n3\",entries=\"{} to {index}\"}} 1", equal_at + 1);
    let metrics = servers[1].metrics().render();
    assert!(metrics.contains(&labels), "{metrics}");
}

#[test]
fn replicas_are_rebuilt_from_the_chosen_one_and_stay_so_after_a_restart() {
    let (setup, servers) = Setup::new(None);
    let name = "with \"quotes\"";
    let named = groups(&servers, name, &Jobs::default());
    servers[0].call(Change::AddRandom).unwrap();
    named[0].call(Change::AddRandom).unwrap();
    assert_eq!(states(&setup.verify("main")), [[1], [2], [3]]);
    assert!(setup.admin.group(name).verify().unwrap().differs());
    wait_until("it is in the metrics", || {
        servers[0].metrics().render().contains(r#"group="with \"quotes\"""#)
    });
    let chosen = [state(&servers[2]), state(&named[1])];

    let refusal =
        setup.admin.group("main").replica("n1").rebuild_from("n1").wait(PATIENCE).unwrap_err().to_string();
    assert!(refusal.contains("from itself"), "{refusal}");
    setup.rebuild("main", "n1", "n3");
    assert_eq!(states(&setup.verify("main")), [vec![1, 3], vec![2]]);
    setup.rebuild("main", "n2", &setup.addresses[2]);
    ["n1", "n3"].iter().for_each(|server| setup.rebuild(name, server, "n2"));
    wait_until("the alarms end", || {
        servers.iter().all(|server| server.server_status().differences.is_empty())
    });

    // The chosen replicas would draw other numbers if they applied their logs again.
    let _others = [1, 2].map(|at| {
        servers[at].stop().unwrap();
        let restarted = setup.start::<Jobs>(at);
        let group = restarted.group(name).start(Jobs::default()).unwrap().with_timeout(PATIENCE);
        assert_eq!([state(&restarted), state(&group)], chosen);
        restarted
    });
    servers[0].stop().unwrap();
    let restarted = setup.start::<Jobs>(0);
    let group = restarted.group(name).start(Jobs::default()).unwrap().with_timeout(PATIENCE);
    assert_eq!([state(&restarted), state(&group)], chosen);
    restarted.call(Change::Add(3)).unwrap();
    assert_eq!([states(&setup.verify("main")), states(&setup.verify(name))], [[[1, 2, 3]]; 2]);
}

#[test]
fn a_replica_continues_with_its_own_state_if_the_copy_fails() {
    let (setup, servers) = Setup::new(None);
    let named =
        [0, 1].map(|at| servers[at].group("jobs").start(Jobs::default()).unwrap().with_timeout(PATIENCE));
    named[0].call(Change::AddRandom).unwrap();
    let own = state(&named[0]);
    // The program on n3 has not started the group.
    let error =
        setup.admin.group("jobs").replica("n1").rebuild_from("n3").wait(PATIENCE).unwrap_err().to_string();
    assert!(error.contains("was not rebuilt") && error.contains("does not run the group"), "{error}");
    named[0].call(Change::Add(0)).unwrap();
    assert_eq!(state(&named[0]), own);
}

#[test]
fn a_rebuild_is_refused_if_the_group_would_lose_its_majority() {
    let (setup, [first, _second, third]) = Setup::new(None);
    first.call(Change::AddRandom).unwrap();
    drop(third);
    let error =
        setup.admin.group("main").replica("n1").rebuild_from("n2").wait(PATIENCE).unwrap_err().to_string();
    assert!(error.contains("would have no majority"), "{error}");
}

#[test]
fn an_idle_group_is_compared_and_quiesces_again() {
    // The group quiesces before it is due.
    let (setup, servers) = Setup::new(Some(Duration::from_secs(4)));
    // Like a state on disk, this one has a thread of its own, whose work must not wake the group either.
    let named = servers.each_ref().map(|server| {
        let group = server.group("idle");
        group.start(Jobs::default()).unwrap().with_timeout(PATIENCE)
    });
    named[0].call(Change::AddRandom).unwrap();
    let statuses = || named.each_ref().map(|group| group.status().unwrap());
    wait_until("the group is quiesced", || statuses().iter().all(|status| status.is_quiesced));
    wait_until("it is found", || servers.iter().all(|server| !server.server_status().differences.is_empty()));
    assert_eq!(setup.verify("idle").states.len(), 3);
    wait_until("the group is quiesced again", || statuses().iter().all(|status| status.is_quiesced));
}

#[test]
fn a_new_field_raises_no_alarm_during_a_rolling_update() {
    let (setup, [first, second, third]) = Setup::new(OFTEN);
    first.call(Change::Add(20)).unwrap();
    third.stop().unwrap();
    let third = setup.start::<JobsWithLimit>(2);
    let comparison = setup.verify("main");
    assert_eq!(states(&comparison), [[1, 2]]);
    assert!(comparison.unchecked[&quorate::NodeId(3)].contains("another program"), "{comparison}");
    let updated = [(first, 0), (second, 1)].map(|(old, at)| {
        assert!(old.server_status().differences.is_empty());
        old.stop().unwrap();
        setup.start::<JobsWithLimit>(at)
    });
    assert_eq!(states(&setup.verify("main")), [[1, 2, 3]]);
    let events = updated.iter().chain([&third]).flat_map(|server| server.server_status().events);
    assert_eq!(events.filter(|event| event.text.contains("differ")).count(), 0);
}

#[test]
fn a_state_without_a_digest_is_reported_as_unchecked() {
    let (setup, servers) = Setup::new(None);
    groups(&servers, "opaque", &Opaque)[0].call(()).unwrap();
    let comparison = setup.verify("opaque");
    assert!(comparison.states.is_empty() && comparison.unchecked.len() == 3, "{comparison}");
    assert_eq!(servers[0].server_status().replicas_without_digest, 1);
}
