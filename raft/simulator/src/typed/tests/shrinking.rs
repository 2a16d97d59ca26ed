//! Tests that a failure report contains little more than the requests needed to trigger the bug.

use std::collections::BTreeMap;

use super::*;

/// Maps each feature flag to its lifetime in seconds, or to `None` once the flag is archived.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Flags(BTreeMap<u64, Option<u64>>);

#[derive(Serialize, Deserialize)]
enum Change {
    Create(u64),
    Archive(u64),
    Extend { flag: u64, seconds: u64 },
}

impl Replicated for Flags {
    type Command = Change;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, change: Change) {
        match change {
            Change::Create(flag) => {
                self.0.insert(flag, Some(60));
            }
            Change::Archive(flag) => {
                self.0.entry(flag).and_modify(|lifetime| *lifetime = None);
            }
            Change::Extend { flag, seconds } => {
                // Two planted bugs: this panics if the flag is archived, or if the sum overflows.
                if let Some(lifetime) = self.0.get_mut(&flag) {
                    let remaining = lifetime.expect("the flag is archived");
                    *lifetime = Some(remaining.checked_add(seconds).expect("the lifetime overflows"));
                }
            }
        }
    }

    fn query(&self, (): ()) {}
}

#[derive(Clone, Copy)]
struct Editors {
    flags: u64,
    requests_per_task: u64,
    archives: bool,
}

impl TypedWorkload for Editors {
    type State = Flags;

    fn state(&self) -> Flags {
        Flags::default()
    }

    fn run_client(&self, client: &SimulatedClient<Flags>, random: &mut Random) -> TaskResult {
        for _ in 0..self.requests_per_task {
            let flag = 1 + random.below(self.flags);
            let change = match random.below(3) {
                0 => Change::Create(flag),
                1 if self.archives => Change::Archive(flag),
                _ => Change::Extend { flag, seconds: 1 },
            };
            let _result = client.call(change);
        }
        Ok(())
    }
}

fn assert_short_story(editors: Editors, settings: fn(Simulation) -> Simulation, message: &str) {
    let settings = |simulation| settings(short(simulation, 8).nodes(3));
    let failure = Simulation::try_check(1..=5, settings, || typed(editors)).expect_err(message);
    assert!(failure.violation.message.contains(message), "{failure}");
    assert!(failure.to_string().matches(" calls ").count() <= 10, "{failure}");

    let saved = serde_json::to_string(&failure.plan).unwrap();
    let replayed = run(saved.parse().unwrap(), typed(editors), false);
    assert_eq!(replayed.violation, Some(failure.violation));
}

#[test]
fn irrelevant_tasks_are_removed() {
    let editors = Editors { flags: 40, requests_per_task: 1, archives: true };
    assert_short_story(editors, |simulation| simulation, "the flag is archived");
}

#[test]
fn long_task_is_replaced_by_one_that_fails_sooner() {
    let editors = Editors { flags: 4, requests_per_task: 200, archives: true };
    assert_short_story(editors, |simulation| simulation, "the flag is archived");
}

#[test]
fn extreme_arguments_survive_the_removal_of_other_tasks() {
    let editors = Editors { flags: 40, requests_per_task: 1, archives: false };
    assert_short_story(editors, Simulation::extreme_arguments, "the lifetime overflows");
}
