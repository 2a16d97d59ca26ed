//! Compares log time with the simulation's true time.

use std::{cell::RefCell, ops::Range, time::Duration};

use quorate::Replicated;
use quorate_simulator::{
    Faults, Random, Simulation,
    plan::{Action, Fault, NetworkConditions, NodeSettings, Plan, Planned, PowerLoss, Profile, Target},
    run,
    typed::{SimulatedClient, TaskResult, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

const SECOND: Duration = Duration::from_secs(1);

/// Log time is rounded down to this resolution.
const RESOLUTION: Duration = Duration::from_millis(1);

/// A state machine that replies to each command with the log time. It does not override
/// `time_until_deadline`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stopwatch(Duration);

impl Replicated for Stopwatch {
    type Command = ();
    type Reply = Duration;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) -> Duration {
        self.0
    }

    fn advance_time(&mut self, passed: Duration) {
        self.0 += passed;
    }

    fn query(&self, (): ()) {}
}

/// Clients that request the log time, except during a quiet period measured from the first reply.
struct Timing {
    quiet: Range<Duration>,
    /// How far log time may fall behind true time during the run. `None` if faults make the lag unbounded.
    loss: Option<Range<Duration>>,
    readings: RefCell<Vec<Reading>>,
}

/// A command's log time, and the true times at which it was sent and answered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Reading {
    time: Duration,
    sent: Duration,
    answered: Duration,
}

impl TypedWorkload for Timing {
    type State = Stopwatch;

    fn state(&self) -> Stopwatch {
        Stopwatch::default()
    }

    fn run_client(&self, client: &SimulatedClient<Stopwatch>, _random: &mut Random) -> TaskResult {
        let sent = client.now();
        let first = self.readings.borrow().first().copied();
        if first.is_none_or(|first| !self.quiet.contains(&(sent - first.answered))) {
            let time = client.call(())?;
            self.readings.borrow_mut().push(Reading { time, sent, answered: client.now() });
        }
        Ok(())
    }

    fn check_end(&self, _state: &Stopwatch) -> Result<(), String> {
        let mut readings = self.readings.take();
        readings.sort();
        // Log time must not advance faster than true time between two commands, or leases would expire early.
        let mut strictest = readings[0];
        for later in &readings {
            let earlier = strictest;
            if later.time > earlier.time
                && later.time - earlier.time + earlier.sent > later.answered + RESOLUTION
            {
                return Err(format!("log time ran ahead between {earlier:?} and {later:?}"));
            }
            if later.sent + earlier.time > earlier.sent + later.time {
                strictest = *later;
            }
        }
        let Some(allowed) = &self.loss else { return Ok(()) };
        let (first, last) = (readings[0], readings[readings.len() - 1]);
        assert!(last.sent >= first.answered + self.quiet.end, "{first:?}, {last:?}");
        let loss = (last.sent - first.answered).saturating_sub(last.time - first.time);
        if allowed.contains(&loss) { Ok(()) } else { Err(format!("log time fell behind by {loss:?}")) }
    }
}

#[test]
fn log_time_never_runs_ahead_without_clock_faults() {
    let settings = |simulation: Simulation| {
        simulation.faults(Faults { clocks: false, ..Faults::all() }).fault_phase(12 * SECOND).groups(0)
    };
    let timing = || typed(Timing { quiet: 3 * SECOND..9 * SECOND, loss: None, readings: RefCell::default() });
    Simulation::check(1..=3, settings, timing);
}

/// Runs a cluster that is idle for 65 s. Each of the `actions` is paired with its start time in seconds.
/// Checks that log time falls behind true time by an amount in the range `loss`.
fn check_loss(actions: Vec<(u32, Action)>, loss: Range<Duration>) {
    let mut plan = Plan {
        spares: 0,
        nodes: NodeSettings::default(),
        network: NetworkConditions::fair(),
        groups: Vec::new(),
        fault_phase: 75 * SECOND,
        actions: actions.into_iter().map(|(second, action)| Planned::new(second * SECOND, action)).collect(),
        ..Profile::Mixed.draw(1, Some(3))
    };
    (plan.clients.count, plan.clients.pause, plan.clients.requests) = (1, SECOND, 10_000);
    let timing = Timing { quiet: 5 * SECOND..70 * SECOND, loss: Some(loss), readings: RefCell::default() };
    assert_eq!(run(plan, typed(timing), false).violation, None);
}

fn crash(target: Target, down: Duration) -> Action {
    Fault::Crash(PowerLoss::Whole).on(target, down)
}

#[test]
fn log_time_includes_long_idle_period() {
    check_loss(Vec::new(), Duration::ZERO..RESOLUTION);
}

#[test]
fn failover_loses_only_leaderless_time() {
    check_loss(vec![(59, crash(Target::Leader, SECOND))], Duration::ZERO..SECOND);
}

/// The new leader did not observe the idle period, so it relies on the old leader's timestamps.
#[test]
fn log_time_excludes_a_full_outage_but_includes_the_time_before_it() {
    let (down, election, refresh) = (13 * SECOND, 3 * SECOND, 5 * SECOND);
    check_loss(vec![(50, Fault::CrashAll.on(Target::Leader, down))], down / 2..down + election + refresh);
}

#[test]
fn log_time_excludes_quorum_loss() {
    let (down, election) = (20 * SECOND, 3 * SECOND);
    let actions = vec![(30, crash(Target::Follower, down)), (30, crash(Target::Follower, down))];
    check_loss(actions, down - election..down + election + 5 * SECOND);
}
