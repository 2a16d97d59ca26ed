//! The state machine, which the cluster replicates. The user of the library writes it.

pub mod extension;

use std::io::Read;

use bytes::Bytes;

use self::extension::Extension;
use crate::{
    consensus::{EntryId, WriteSnapshotFn},
    error::{BoxError, UnknownCommand},
};

/// Makes commits durable on another thread: see [`StateMachine::begin_sync`].
pub type SyncFn = Box<dyn FnOnce() -> Result<(), BoxError> + Send>;

/// A replicated state machine. Every node applies the same commands in the same order to its own copy.
///
/// It must be **deterministic**: the same commands in the same order must lead to the same state and the same
/// responses, on every node, and also when a node applies them again after a restart. So do not read clocks
/// or files, draw random numbers, or depend on the order in which a hash map iterates. If a command needs the
/// time, its proposer puts the time into the command.
///
/// The node calls one method at a time. That is never on the thread of the main loop, so a slow call delays
/// no heartbeat. If a method panics, this node stops, and other nodes in the process continue. If
/// [`apply`](Self::apply) panics, [`StopReason::CommandPanicked`](crate::StopReason::CommandPanicked) tells
/// the index of the command. The node would stop at the same command after every restart. To continue, start
/// a new version of the state machine on all nodes that applies this command without a panic, or ignores the
/// command at that index.
///
/// To replicate your own type without encoding anything yourself, implement [`Replicated`](crate::Replicated)
/// instead.
///
/// # A state on disk
/// A state in memory needs only the four required methods. A state in a database has three more:
///
/// - [`end_batch`](Self::end_batch) commits the changes, **in one transaction with the id** that `apply` or
///   `restore` has got last. A crash may undo this commit.
/// - [`sync`](Self::sync) makes the commits durable. With [`begin_sync`](Self::begin_sync) too, commands
///   need not wait for that.
/// - [`recover`](Self::recover) returns the stored id at the start. The node applies only later commands.
///
/// The node then compacts its log after a `sync`, and asks for a snapshot only for a follower or an export.
///
/// # A register
/// ```
/// use std::io::Read;
///
/// use bytes::Bytes;
/// use quorate_node::{BoxError, StateMachine, consensus::{EntryId, WriteSnapshotFn}};
///
/// #[derive(Default)]
/// struct Register(Bytes);
///
/// impl StateMachine for Register {
///     type Response = Bytes; // what stood there before
///     type Query = ();
///     type Answer = Bytes;
///
///     fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<Bytes, BoxError> {
///         Ok(std::mem::replace(&mut self.0, command.clone()))
///     }
///     fn query(&self, (): ()) -> Bytes {
///         self.0.clone()
///     }
///     fn snapshot(&self) -> WriteSnapshotFn {
///         let value = self.0.clone();
///         Box::new(move |output| output.write_all(&value))
///     }
///     fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
///         let mut value = Vec::new();
///         snapshot.read_to_end(&mut value)?;
///         self.0 = value.into();
///         Ok(())
///     }
/// }
/// ```
pub trait StateMachine: Send + 'static {
    /// The result of a command, which its proposer receives.
    type Response: Send + 'static;
    /// A query, which reads the state and does not change it.
    type Query: Send + 'static;
    /// The answer to a query.
    type Answer: Send + 'static;

    /// Applies one command. Indexes come in ascending order, and each at most once. Some are missing, because
    /// Raft uses a few entries itself.
    ///
    /// An invalid command is committed like any other. Report the error in the response, and make sure that
    /// it is the same on every node.
    ///
    /// # Errors
    /// An error **stops this node**, which applies the command again after its next start. Return one only if
    /// other nodes may succeed: if the disk has failed, or [`UnknownCommand`] for a newer program's command.
    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Self::Response, BoxError>;

    /// Answers a query from the current state. Before the node calls this, it makes sure that the state is as
    /// current as the client demands ([`Consistency`](crate::Consistency)).
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Begins a snapshot of the current state.
    ///
    /// This call must be fast, because no commands are applied while it runs. The returned
    /// closure writes the snapshot on another thread, while the state machine continues to apply commands.
    ///
    /// So keep a large state in a persistent map (crates `rpds`, `imbl`). A clone of such a map shares its
    /// memory with the original, and takes no time. An `Arc` around a map of the standard library does not
    /// help: the next [`apply`](Self::apply) would have to copy the whole map in `Arc::make_mut`.
    ///
    /// The node removes the log behind a snapshot if the closure succeeds. So it should fail if
    /// [`restore`](Self::restore) could not read its output.
    fn snapshot(&self) -> WriteSnapshotFn;

    /// Replaces the whole state with the one in the snapshot, which contains the log up to `last`. It need
    /// not read the snapshot to its end.
    ///
    /// # Errors
    /// An error stops the node, because its state may be incomplete.
    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError>;

    /// Checks whether this version of the state machine knows `command`. The node calls this before it adds a
    /// command to the log, and refuses unknown commands
    /// ([`RejectionReason::UnknownCommand`](crate::RejectionReason::UnknownCommand)).
    ///
    /// By default, every command is accepted, and [`apply`](Self::apply) reports invalid ones in its
    /// response. A state machine that decodes its commands should refuse those that it cannot decode here.
    /// Then a client that is newer than the servers gets an error. Otherwise the command would be committed,
    /// and would stop the servers.
    ///
    /// Commands from clients in the node's own process are checked on the client's thread.
    ///
    /// # Errors
    /// Returns [`UnknownCommand`] if the state machine does not know the command.
    fn check(_command: &Bytes) -> Result<(), UnknownCommand>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Ends a batch of commands, which may be empty, or a restore. The node calls this before it sends any
    /// response of the batch, and before the next query, snapshot or sync. It does nothing by default.
    ///
    /// # Errors
    /// An error stops the node.
    fn end_batch(&mut self) -> Result<(), BoxError> {
        Ok(())
    }

    /// Returns the id that a [state on disk](#a-state-on-disk) has stored, or [`EntryId::ZERO`] if it is new.
    /// The node calls this once, before it applies anything. The default is `None`: the state is in memory.
    ///
    /// # Errors
    /// With an error, the node does not start.
    fn recover(&mut self) -> Result<Option<EntryId>, BoxError> {
        Ok(None)
    }

    /// Makes all batches durable, also those of an earlier process. The node calls this only for a state on
    /// disk: from time to time, and always before it removes commands from its log.
    ///
    /// # Errors
    /// An error stops the node. That is the default, because a missing sync could lose commands.
    fn sync(&mut self) -> Result<(), BoxError> {
        Err("it implements `recover`, so it must implement `sync` too".into())
    }

    /// Returns a function that makes all batches so far durable. The node calls it on another thread, and goes
    /// on applying commands. It removes commands from its log only when that function has succeeded.
    ///
    /// Until it has returned, the node does not call `begin_sync`, `sync`, `snapshot` or `restore`, and does
    /// not drop the state machine. It still calls [`sync`](Self::sync) before a snapshot and when it stops,
    /// and whenever this method returns `None`, which is the default.
    ///
    /// # Errors
    /// An error stops the node, and so does an error of the function.
    fn begin_sync(&mut self) -> Result<Option<SyncFn>, BoxError> {
        Ok(None)
    }

    /// Returns what a `Server` and [`Typed`](crate::typed::Typed) need in addition. Implement this only to
    /// pass it on, if your state machine wraps another one. Then `apply` gets commands with a header, which
    /// it must pass on too.
    fn extension(&mut self) -> Option<&mut dyn Extension> {
        None
    }
}
