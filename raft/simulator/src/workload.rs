//! The user's part of a simulation: what clients do with a state machine, and what must always be true.

use std::time::Duration;

use bytes::Bytes;

use super::{
    plan::Plan,
    random::Random,
    simulation::{self, Report},
};
use quorate::{
    FencingToken, NodeId, StateError, StateMachine,
    runtime::{Consistency, Outcome},
    typed::Place,
};

/// What clients do with a state machine, and what must always be true. It runs on bare nodes, without servers. For a
/// [`Replicated`](quorate::Replicated) type, use a [`TypedWorkload`](crate::typed::TypedWorkload).
///
/// A workload must be as deterministic as the state machine itself. It may use no other random numbers than those of
/// the [`Random`] that it is given.
pub trait Workload {
    /// The replicated state machine.
    type Machine: StateMachine;

    /// Creates the state machine of a node that has not applied anything yet.
    fn machine(&self) -> Self::Machine;

    /// Creates the state machine of a node that stores its state [durably by itself](StateMachine::is_durable), at this
    /// place on the disk of its machine. Some plans have such nodes. By default, they get the same state machine as all
    /// others.
    ///
    /// # Errors
    /// Fails if the disk fails. The node is started again later.
    fn durable_machine(&self, place: Place) -> Result<Self::Machine, StateError> {
        drop(place);
        Ok(self.machine())
    }

    /// Creates a workload for another group of nodes on the same machines. The clients of the two groups are
    /// independent. If this returns `None`, as it does by default, all clusters have a single group.
    fn for_another_group(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }

    /// Returns what this client does next. Clients are counted from 0, and each has one request at a time. `now` is the
    /// time since the beginning.
    fn next(&mut self, client: usize, now: Duration, random: &mut Random) -> Request<Self::Machine>;

    /// Is called when a client's command has ended.
    fn on_command(&mut self, call: Call<<Self::Machine as StateMachine>::Response>) {
        drop(call);
    }

    /// Is called when a client's query has ended.
    fn on_query(&mut self, call: Call<<Self::Machine as StateMachine>::Answer>) {
        drop(call);
    }

    /// Is called with what a thread on this node sees that waits for leadership, like
    /// [`Handle::leadership`](quorate::Handle::leadership). Use it to simulate work that only the leader may do, see
    /// [`Leadership`].
    fn on_leadership(&mut self, node: NodeId, now: Duration, leadership: Leadership, random: &mut Random) {
        let _ = (node, now, leadership, random);
    }

    /// Describes a command, a query, a response or an answer for traces. By default it returns `None`. Then a trace
    /// shows commands that are text, and only the length of all others.
    fn describe(&self, said: Payload<'_, Self::Machine>) -> Option<String> {
        let _ = said;
        None
    }

    /// Checks the state of a node. It is called whenever a node has applied or restored something, and when it has
    /// started from its disk.
    ///
    /// # Errors
    /// Returns a description of what is wrong.
    fn check(&self, machine: &Self::Machine) -> Result<(), String> {
        let _ = machine;
        Ok(())
    }

    /// Checks the state at the end. All faults and all requests have ended then, and all members have applied the same
    /// entries. The simulator has already compared the snapshots of their states.
    ///
    /// # Errors
    /// Returns a description of what is wrong.
    fn check_end(&mut self, machine: &Self::Machine) -> Result<(), String> {
        let _ = machine;
        Ok(())
    }

    /// Executes a plan with this workload. The simulator is compiled for each type of workload, in the crate that
    /// calls this method. If many programs use the same type, it can override this method, so that the simulator is
    /// compiled only once, in the crate of the type.
    #[doc(hidden)]
    fn execute_on_nodes(self, plan: Plan, keeps_records: bool) -> Report
    where
        Self: Sized,
    {
        simulation::execute(plan, self, keeps_records)
    }
}

/// What a simulation can run: a [`Workload`] on bare nodes, or a [typed](crate::typed) one on whole servers.
pub trait AnyWorkload {
    /// Executes a plan with this workload.
    #[doc(hidden)]
    fn execute(self, plan: Plan, keeps_records: bool) -> Report;
}

impl<W: Workload> AnyWorkload for W {
    fn execute(self, plan: Plan, keeps_records: bool) -> Report {
        self.execute_on_nodes(plan, keeps_records)
    }
}

/// What a client and a node tell each other.
#[derive(Debug)]
pub enum Payload<'a, S: StateMachine> {
    /// A command that a client proposes.
    Command(&'a Bytes),
    /// The response of a command that was applied.
    Response(&'a S::Response),
    /// A query of a client.
    Query(&'a S::Query),
    /// The answer to a query.
    Answer(&'a S::Answer),
}

/// What a client does.
#[derive(Debug)]
pub enum Request<S: StateMachine> {
    /// It proposes a command.
    Command(Bytes),
    /// It sends a query.
    Query(S::Query, Consistency),
    /// It does nothing for now, and is asked again later.
    Pause,
}

/// What a thread sees that waits for leadership on a node.
///
/// The thread of each node first sees `Started`, then `Held` any number of times, and finally `Ended`. The guards of
/// two nodes do not overlap, unless a clock is faulty. To simulate a thread that is suspended in the middle of a write,
/// let the workload finish the write later without checking the guard again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leadership {
    /// The node holds a guard with this token from now on.
    Started(FencingToken),
    /// The guard is still held, so the thread may do its next step. This is reported about every 20 ms, or more
    /// often.
    Held(FencingToken),
    /// The guard has ended, or the node's process has ended together with the thread.
    Ended(FencingToken),
}

/// A request of a client that has ended.
#[derive(Debug)]
pub struct Call<T> {
    /// The client.
    pub client: usize,
    /// The node that received the request.
    pub node: NodeId,
    /// When the request was sent, since the beginning.
    pub began: Duration,
    /// When the client learned the outcome.
    pub ended: Duration,
    /// How it ended. The outcome is unknown if the client has given up, or if the answer was lost.
    pub outcome: Outcome<T>,
}
