//! Simulates a [`Replicated`](quorate::Replicated) type or an on-disk state machine, with typed commands and
//! replies.
//!
//! ```
//! use quorate::Replicated;
//! use quorate_simulator::{Random, Simulation, typed::{SimulatedClient, TaskResult, TypedWorkload, typed}};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Counter(u64);
//!
//! impl Replicated for Counter {
//!     type Command = u64;
//!     type Reply = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, more: u64) -> u64 {
//!         self.0 += more;
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! /// Counts in steps of two.
//! struct Counting;
//!
//! impl TypedWorkload for Counting {
//!     type State = Counter;
//!
//!     fn state(&self) -> Counter {
//!         Counter::default()
//!     }
//!     fn run_client(&self, client: &SimulatedClient<Counter>, random: &mut Random) -> TaskResult {
//!         let before = client.query(())?;
//!         let after = client.call(2 * random.below(100))?;
//!         assert!(after >= before, "the sum decreased from {before} to {after}");
//!         Ok(())
//!     }
//!     fn check(&self, counter: &Counter) -> Result<(), String> {
//!         if counter.0 % 2 == 0 { Ok(()) } else { Err(format!("{} is odd", counter.0)) }
//!     }
//! }
//!
//! let checked = Simulation::check(1..=2, |simulation| simulation.nodes(3), || typed(Counting));
//! println!("{checked}");
//! ```
//!
//! In every profile, the state machine runs on real [`Server`](quorate::Server)s, and each client is a real
//! [`Client`](quorate::Client). A client retries a command until it gets a reply or times out, and retries
//! are deduplicated. Some timeouts are very short. As in production, a command that timed out may still take
//! effect later.
//!
//! Traces show commands and replies as JSON, because replicated types do not have to implement `Debug`.
//!
//! Each step of an in-memory state machine is also run on a serialized and deserialized copy. This
//! immediately exposes data missing from snapshots and dependence on `HashMap` iteration order.
//!
//! # Rolling upgrades
//! If the state machine's [version](quorate::Replicated::VERSION) is above 1, the cluster activates that
//! version soon after startup, or once the plan has upgraded all servers. To test an upgrade from a previous
//! release, keep its state machine and workload in your tests, and pass that workload to
//! [`Typed::upgraded_from`].
//!
//! # On-disk state machines
//! For an [`OnDiskStateMachine`](quorate::state::OnDiskStateMachine), set [`TypedWorkload::State`] to
//! [`OnDisk`](quorate::state::OnDisk), and call [`on_disk()`] instead of [`typed()`].

mod client;
mod database;
mod encoding;
mod erased;
mod extreme;
#[cfg(test)]
mod tests;
mod watchdog;

use std::{error::Error, time::Duration};

use quorate::{FencingToken, LeadershipGuard, NodeId, state::State};

use super::Random;
pub use client::SimulatedClient;
pub(crate) use client::{ClientThread, IsChange, Release, UserHandle, UserRequest};
pub(crate) use database::{AnyDatabase, AnyView, OpenDatabase};
pub(crate) use erased::{AnyState, AnyTypedWorkload, Initial};
pub use erased::{Typed, on_disk, typed};
pub(crate) use watchdog::{Held, Watchdog};

/// The result of simulated client code. `?` converts a [`CallError`](quorate::CallError) or the application's own
/// error type. An error is not a violation: panic to report one.
pub type TaskResult = Result<(), Box<dyn Error>>;

/// Defines the client behavior and invariants for a replicated state machine. See the [module
/// documentation](self).
///
/// A workload must be deterministic, like the state machine. Its only source of randomness must be the
/// [`Random`] passed to it.
///
/// All methods run on one OS thread, so a workload can record its observations in a [`Cell`](std::cell::Cell)
/// or a [`RefCell`](std::cell::RefCell).
pub trait TypedWorkload: 'static {
    /// A [`Replicated`](quorate::Replicated) type, or [`OnDisk`](quorate::state::OnDisk).
    type State: State;

    /// Returns the group's initial state, as passed to [`start`](quorate::ServerBuilder::start). Every call must
    /// return an equal state. An in-memory state can take up to 1 MiB when encoded.
    fn state(&self) -> Self::State;

    /// Runs one client task, such as a purchase, as ordinary blocking code. Each client has a simulated
    /// thread that calls this repeatedly, with delays in between. A panic is a violation, so use assertions
    /// to check what the client observes.
    ///
    /// Other threads run only while this one is inside a `client` method. Do not use threads, channels, sleep
    /// or clocks from `std`, and do not hold a lock or a `RefCell` borrow across a `client` call.
    ///
    /// No new task starts after the fault phase ends or after 400 commands. Running tasks get ten more
    /// seconds and 200 more commands, and are then aborted as if the client had crashed.
    ///
    /// Shrinking removes the tasks that a violation does not need. `plan.json` lists the remaining ones, each with its
    /// own seed and start time.
    ///
    /// # Errors
    /// An error ends only this task. It is not a violation, because requests are expected to fail during
    /// faults.
    fn run_client(&self, client: &SimulatedClient<Self::State>, random: &mut Random) -> TaskResult;

    /// Runs leader-only work, like the body of a loop over
    /// [`LocalGroup::leadership`](quorate::LocalGroup::leadership). It is called for each new guard, on a thread in
    /// the server's process, and `client` is that server's own handle. Return when the guard is no longer held.
    ///
    /// The rules for blocking code and the command limit of [`run_client`](Self::run_client) apply. Every
    /// loop must send a request or sleep, or simulated time cannot advance. The thread is killed with its
    /// server, and is stopped along with the clients at the end of a run, so [`check_end`](Self::check_end) must allow
    /// for unfinished work.
    ///
    /// # Errors
    /// An error is not a violation. If the guard is still held, this method is called again after a backoff.
    fn run_leader(
        &self,
        client: &SimulatedClient<Self::State>,
        guard: &LeadershipGuard,
        random: &mut Random,
    ) -> TaskResult {
        let _ = (client, guard, random);
        Ok(())
    }

    /// Called for each [`Leadership`] event of each node's leadership guards, even if a crash ends the guard.
    /// This method cannot block or send requests; use [`run_leader`](Self::run_leader) for that.
    fn on_leadership(&self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        let _ = (node, now, leadership, random);
    }

    /// Called when a backup [is restored](crate::Simulation::restores). The backup contains every command
    /// acknowledged before `taken`, and possibly later ones. All clients are killed mid-task and restarted.
    fn on_restore(&self, taken: Duration) {
        let _ = taken;
    }

    /// Checks a replica's invariants. Called after every command and every other call into the state machine,
    /// including on copies of it. Receives the state machine itself, or the view of an on-disk state machine.
    /// Not called for the old release in a rolling upgrade.
    ///
    /// # Errors
    /// Returns a description of what is wrong.
    fn check(&self, state: &<Self::State as State>::View) -> Result<(), String> {
        let _ = state;
        Ok(())
    }

    /// Checks the final state, after all faults are healed, the clients have stopped, and all members have
    /// converged.
    ///
    /// # Errors
    /// Returns a description of what is wrong.
    fn check_end(&self, state: &<Self::State as State>::View) -> Result<(), String> {
        let _ = state;
        Ok(())
    }

    /// Creates the workload for group `number`, which runs on the same servers. `self` is the workload for
    /// group 0. [`Simulation::groups`](crate::Simulation::groups) sets the number of additional groups;
    /// otherwise, some plans include them at random.
    ///
    /// The group may use a different state machine type. Each workload has its own clients, which can [access
    /// any group](SimulatedClient::group). Workloads can share state through an `Rc`. Once all groups are
    /// idle, [`check_end`](Self::check_end) is called for each in numerical order, so the last group can
    /// compare all states.
    ///
    /// ```ignore
    /// fn for_another_group(&self, _number: usize) -> Option<Typed> {
    ///     Some(typed(Self { shared: Rc::clone(&self.shared) }))
    /// }
    /// ```
    fn for_another_group(&self, number: usize) -> Option<Typed> {
        let _ = number;
        None
    }
}

/// An event observed by a thread that waits for leadership on a node.
///
/// Each node's thread sees `Started`, then `Held` any number of times, and finally `Ended`. Two nodes never
/// hold guards at the same time unless a clock is faulty. To simulate a thread that is suspended in the
/// middle of a write, have the workload finish the write later without rechecking the guard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leadership {
    /// The node acquired a guard with this token.
    Started(FencingToken),
    /// The guard is still held, so the thread may take its next step. Reported about every 20 ms.
    Held(FencingToken),
    /// The guard is no longer held, or the node's process exited.
    Ended(FencingToken),
}
