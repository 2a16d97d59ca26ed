//! Simulates a [`Replicated`](quorate::Replicated) type or a state on disk, with commands and replies of its
//! own types.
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
//!         assert!(after >= before, "the sum has fallen from {before} to {after}");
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
//! The state runs on real [`Server`](quorate::Server)s, with every profile, and each client is a real
//! [`Client`](quorate::Client). It repeats a command until it is answered or its timeout has passed, and the
//! command takes effect only once. Some timeouts are very short. Such commands may still take effect later,
//! as in production.
//!
//! Traces show commands and replies as JSON, because replicated types do not have to implement `Debug`.
//!
//! Each step of a state in memory is repeated on a copy that was encoded and decoded. That shows at once what is
//! missing from snapshots, and what depends on the order of a `HashMap`.
//!
//! # Rolling updates
//! If the state has a [version](quorate::Replicated::VERSION) above 1, the cluster begins that version soon
//! after its start, or when the plan has upgraded all servers. To test the update from the program that you
//! have released, keep its state type in your tests, and pass its initial state to [`Typed::upgraded_from`].
//!
//! # States on disk
//! For an [`OnDiskStateMachine`](quorate::state::OnDiskStateMachine), set [`TypedWorkload::State`] to
//! [`OnDisk`](quorate::state::OnDisk), and call [`on_disk()`] instead of [`typed()`].

mod client;
mod database;
mod erased;
mod extreme;
#[cfg(test)]
mod tests;

use std::{error::Error, time::Duration};

use quorate::{FencingToken, LeadershipGuard, NodeId, state::State};

use super::random::Random;
pub use client::SimulatedClient;
pub(crate) use client::{ClientThread, UserRequest};
pub(crate) use database::{AnyDatabase, AnyView};
pub(crate) use erased::{AnyState, AnyTypedWorkload, Initial};
pub use erased::{Typed, on_disk, typed};

/// The result of simulated client code. `?` converts a [`CallError`](quorate::CallError) or the application's own
/// error type. An error is not a violation: panic to report one.
pub type TaskResult = Result<(), Box<dyn Error>>;

/// Describes what clients do with a replicated state, and what must always be true: see [the module](self).
///
/// A workload must be as deterministic as the state itself. It may use no other random numbers than those of
/// the [`Random`] that it is given.
///
/// All of its methods run on one real thread, so it can keep what it has seen in a [`Cell`](std::cell::Cell) or a
/// [`RefCell`](std::cell::RefCell).
pub trait TypedWorkload: 'static {
    /// A [`Replicated`](quorate::Replicated) type, or [`OnDisk`](quorate::state::OnDisk).
    type State: State;

    /// Returns the initial state of every node.
    fn state(&self) -> Self::State;

    /// Does one task of a client, such as a purchase, with ordinary blocking code. Each client has a simulated
    /// thread, which calls this again and again, with pauses. A panic is a violation, so assert what the client
    /// must see.
    ///
    /// Other threads run only while this one is in a method of `client`. So do not use the threads, channels,
    /// sleep or clocks of `std`, and do not hold a lock or a borrow of a `RefCell` across such a method.
    ///
    /// No task begins after the faults have ended, or after 400 commands. Those in progress get ten more seconds
    /// and 200 more commands, and then stop where they are, like a program that crashes.
    ///
    /// # Errors
    /// An error only ends this task. Requests fail during faults, so it is no violation.
    fn run_client(&self, client: &SimulatedClient<Self::State>, random: &mut Random) -> TaskResult;

    /// Runs leader-only work, like the body of a loop over
    /// [`LocalGroup::leadership`](quorate::LocalGroup::leadership). It is called for each new guard, on a thread in
    /// the server's process, and `client` is that server's own handle. Return when the guard is no longer held.
    ///
    /// The rules for blocking code and the command limit of [`run_client`](Self::run_client) apply. Every loop
    /// must send a request or sleep, or simulated time stands still. The thread is killed with its server.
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

    /// Observes the guards of each node, including those that end with a crash: see [`Leadership`]. It cannot
    /// block or send requests; use [`run_leader`](Self::run_leader) for that.
    fn on_leadership(&self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        let _ = (node, now, leadership, random);
    }

    /// Is called when a backup [is restored](crate::Simulation::restores). The backup contains every command
    /// that was acknowledged before the time `taken`, and perhaps later ones. All clients are killed in the middle
    /// of their tasks, and start again.
    fn on_restore(&self, taken: Duration) {
        let _ = taken;
    }

    /// Checks the state of a replica. It is called after each command and each other call of the
    /// state, also for copies of it. It gets the state itself, or the view of a state on disk. It is not called for the
    /// state of an earlier program.
    ///
    /// # Errors
    /// Returns a description of what is wrong.
    fn check(&self, state: &<Self::State as State>::View) -> Result<(), String> {
        let _ = state;
        Ok(())
    }

    /// Checks the state at the end. All faults are over then, the clients have stopped, and all members have
    /// the same state.
    ///
    /// # Errors
    /// Returns a description of what is wrong.
    fn check_end(&self, state: &<Self::State as State>::View) -> Result<(), String> {
        let _ = state;
        Ok(())
    }

    /// Creates the workload for the group with this number, on the same servers. This workload belongs to the
    /// first group, which has number 0. [`Simulation::groups`](crate::Simulation::groups) sets the number of
    /// further groups. Without it, some plans have further groups by chance.
    ///
    /// The state may be of another type. Each workload has clients of its own, and all of them can [use every
    /// group](SimulatedClient::group). Workloads that need to know about each other can share an `Rc`.
    /// After all groups have come to rest, [`check_end`](Self::check_end) is called for each of them, in the
    /// order of their numbers. So the last group can compare all states.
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

/// What a thread sees that waits for leadership on a node.
///
/// The thread of each node first sees `Started`, then `Held` any number of times, and finally `Ended`. The
/// guards of two nodes do not overlap, unless a clock is faulty. To simulate a thread that is suspended in
/// the middle of a write, let the workload finish the write later without checking the guard again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leadership {
    /// The node holds a guard with this token from now on.
    Started(FencingToken),
    /// The guard is still held, so the thread may do its next step. This is reported about every 20 ms.
    Held(FencingToken),
    /// The guard has ended, or the node's process has ended together with the thread.
    Ended(FencingToken),
}
