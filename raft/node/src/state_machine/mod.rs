//! The replicated state machine, which the application implements.

pub(crate) mod extension;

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
/// A state machine must be **deterministic**: the same commands in the same order must produce the same state
/// and replies on every node, including when they are replayed after a restart. Do not read clocks or
/// files, generate random numbers, or depend on hash map iteration order. If a command needs the time, its
/// proposer should include it in the command.
///
/// The node calls one method at a time, but not always on the same thread. Unless you [opt out](Self::may_block), it does so
/// outside its main loop, so that a slow call does not delay heartbeats.
///
/// If a method panics, this node stops while other nodes in the process continue. If
/// [`apply`](Self::apply) panics, [`StopReason::CommandPanicked`](crate::StopReason::CommandPanicked) reports
/// the command's index, and the node will stop at the same command after every restart. To recover, deploy a
/// new state machine version on all nodes that either applies the command without panicking or ignores that
/// index.
///
/// [The crate documentation](crate) has an example. To replicate your own type without encoding anything yourself,
/// implement `Replicated` from the `quorate-typed` crate instead.
///
/// # On-disk state machines
/// An in-memory state machine needs only the four required methods. One backed by a database implements three
/// more:
///
/// - [`end_batch`](Self::end_batch) commits the changes **in the same transaction as the entry ID** last
///   passed to `apply` or `restore`. A crash may roll back this commit.
/// - [`sync`](Self::sync) makes the commits durable. Also implement [`begin_sync`](Self::begin_sync) to keep
///   syncs from blocking commands.
/// - [`recover`](Self::recover) returns the stored ID at startup. The node applies only later commands.
///
/// The node then compacts its log after a `sync`, and asks for a snapshot only for a follower or an export.
pub trait StateMachine: Send + 'static {
    /// The result of a command, which its proposer receives.
    type Reply: Send + 'static;
    /// A query, which reads the state and does not change it.
    type Query: Send + 'static;
    /// The answer to a query.
    type Answer: Send + 'static;

    /// Applies one command. Indexes are strictly increasing but may have gaps, because Raft uses some entries
    /// internally.
    ///
    /// An invalid command is committed like any other. Report the error in the reply, and make sure that
    /// it is the same on every node.
    ///
    /// # Errors
    /// An error **stops this node**, which retries the command after a restart. Return one only if other
    /// nodes might succeed: after a disk failure, or [`UnknownCommand`] for a command from a newer
    /// application version.
    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Self::Reply, BoxError>;

    /// Answers a query from the current state. The node first ensures that the state is fresh enough for the
    /// requested [`Consistency`](crate::Consistency).
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Starts a snapshot of the current state.
    ///
    /// This call must be fast, because no commands are applied while it runs. The returned
    /// closure writes the snapshot on another thread, while the state machine continues to apply commands.
    ///
    /// Keep large state in a persistent map (see the `rpds` and `imbl` crates), whose clones share memory
    /// with the original and are nearly free. Wrapping a standard library map in an `Arc` does not help: the
    /// next [`apply`](Self::apply) would have to copy the whole map in `Arc::make_mut`.
    ///
    /// If the closure succeeds, the node deletes the log entries that the snapshot covers. The closure should
    /// therefore fail rather than write output that [`restore`](Self::restore) cannot read.
    /// If it fails or panics, the node keeps running and retries. Any failed write fails the snapshot, even if the
    /// closure ignores the error, as a dropped `BufWriter` does.
    fn snapshot(&self) -> WriteSnapshotFn;

    /// Replaces the whole state with the snapshot, which covers the log up to `last`. The implementation need
    /// not read the snapshot to the end.
    ///
    /// # Errors
    /// An error stops the node, because its state may be incomplete.
    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError>;

    /// Checks whether this version of the state machine recognizes `command`. The node calls this before
    /// appending a command to the log, and rejects unknown commands with
    /// [`RejectionReason::UnknownCommand`](crate::RejectionReason::UnknownCommand).
    ///
    /// By default, every command is accepted, and [`apply`](Self::apply) reports invalid ones in its
    /// reply. A state machine that decodes its commands should reject undecodable ones here, so that a
    /// client that is newer than the servers gets an error. Otherwise the command would be committed and
    /// would stop the servers.
    ///
    /// The check runs on the thread that proposes the command, and the node logs why it failed.
    ///
    /// # Errors
    /// Returns [`UnknownCommand`] if the state machine does not recognize the command.
    fn check(_command: &Bytes) -> Result<(), UnknownCommand>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Like [`check`](Self::check), but for a command that a follower has checked and forwarded. The leader calls this
    /// on its main loop. Override it to skip expensive work that does not depend on the application version, but keep
    /// rejecting unknown commands, because the follower may be newer.
    ///
    /// # Errors
    /// Returns [`UnknownCommand`] if the state machine does not recognize the command.
    fn check_forwarded(command: &Bytes) -> Result<(), UnknownCommand>
    where
        Self: Sized,
    {
        Self::check(command)
    }

    /// Finishes a restore or a (possibly empty) batch of commands. The node calls this before it sends any of
    /// the batch's replies, and before the next query, snapshot or sync. Does nothing by default.
    ///
    /// # Errors
    /// An error stops the node.
    fn end_batch(&mut self) -> Result<(), BoxError> {
        Ok(())
    }

    /// Returns the entry ID stored by an [on-disk state machine](#on-disk-state-machines), or
    /// [`EntryId::ZERO`] if it is new. The node calls this once, before applying anything. The default
    /// returns `None`, which indicates an in-memory state machine.
    ///
    /// # Errors
    /// An error prevents the node from starting.
    fn recover(&mut self) -> Result<Option<EntryId>, BoxError> {
        Ok(None)
    }

    /// Makes all batches durable, including those committed by an earlier process. Called only for on-disk
    /// state machines: periodically, and always before the node compacts its log.
    ///
    /// # Errors
    /// An error stops the node. The default implementation returns one, because a missing sync could lose
    /// commands.
    fn sync(&mut self) -> Result<(), BoxError> {
        Err("a state machine that implements `recover` must implement `sync` too".into())
    }

    /// Returns a function that makes all batches so far durable. The node runs it on another thread while it
    /// keeps applying commands, and compacts its log only after the function succeeds.
    ///
    /// While the function runs, the node does not call `begin_sync`, `sync`, `snapshot` or `restore`, and
    /// does not drop the state machine. The node still calls [`sync`](Self::sync) before a snapshot, on
    /// shutdown, and whenever this method returns `None` (the default).
    ///
    /// # Errors
    /// An error from this method or from the returned function stops the node.
    fn begin_sync(&mut self) -> Result<Option<SyncFn>, BoxError> {
        Ok(None)
    }

    /// Whether [`apply`](Self::apply) or [`end_batch`](Self::end_batch) may block or take more than a few
    /// microseconds. The default is `true`. The node asks once, when it starts.
    ///
    /// If this returns `false`, the node usually calls these two methods on its main loop, so that no other thread has to
    /// wake up or stand by. The [callbacks](crate::Ticket::on_done) of the commands run there too. Queries,
    /// snapshots, restores and syncs still run outside the loop. The storage has [the same
    /// option](crate::consensus::StorageWriter::may_block).
    ///
    /// A slow call on the main loop delays the heartbeats of all its nodes. If a batch and its callbacks take
    /// 25 ms, the node logs the event `slow_apply_on_loop`, and applies outside the loop until it restarts. It
    /// cannot interrupt a call that hangs. A pause of the whole process can also cause that event. On a main loop,
    /// calls such as `Ticket::wait` and `Node::stop` return without waiting, for any node.
    fn may_block(&self) -> bool {
        true
    }

    /// Returns the internal hooks of `Typed` and `Server`. A wrapper around `Typed` must forward this method if the
    /// state uses log time. Otherwise the node stops, and names this method:
    ///
    /// ```text
    /// fn extension(&mut self) -> Option<&mut dyn quorate_node::Extension> {
    ///     self.typed.extension()
    /// }
    /// ```
    ///
    /// The wrapper's `apply` then receives commands with a header, and must pass them on with the header intact.
    fn extension(&mut self) -> Option<&mut dyn Extension> {
        None
    }
}
