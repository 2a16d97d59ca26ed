//! Replicates your own type, with typed commands and replies.
//!
//! A `Server` encodes commands for you, and applies each exactly once. With a bare [`Node`](crate::Node), you
//! encode them yourself, and a command that you propose again may be applied again:
//!
//! ```
//! use std::{collections::VecDeque, time::Duration};
//!
//! use quorate_node::{
//!     Node, Options, Replicated, consensus::{Config, MemStorage, NodeId}, transport::MemNetwork,
//!     typed::{self, Typed},
//! };
//! use serde::{Deserialize, Serialize};
//! use slog::{Discard, Logger, o};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Queue(VecDeque<String>);
//!
//! #[derive(Serialize, Deserialize)]
//! enum Command {
//!     Add(String),
//!     Take,
//! }
//!
//! impl Replicated for Queue {
//!     type Command = Command;
//!     type Reply = Option<String>;
//!     type Query = ();
//!     type Answer = ();
//!
//!     fn apply(&mut self, command: Command) -> Option<String> {
//!         match command {
//!             Command::Add(job) => self.0.push_back(job),
//!             Command::Take => return self.0.pop_front(),
//!         }
//!         None
//!     }
//!
//!     fn query(&self, (): ()) {}
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let id = NodeId(1);
//! let state_machine = Typed::<Queue>::default();
//! let storage = MemStorage::with_voters([id]);
//! let transport = MemNetwork::new().transport(id);
//! let logger = Logger::root(Discard, o!());
//! let mut options = Options::default();
//! options.request_timeout = Some(Duration::from_secs(10)); // commands wait for the first election
//! let node = Node::start(Config::new(id, 1), options, state_machine, storage, transport, logger)?;
//!
//! let propose = |command| typed::encode(&command).map(|command| node.handle().propose(command));
//! let _add = propose(Command::Add("paint the fence".into()))?;
//! let take = propose(Command::Take)?;
//! let reply = take.wait(Duration::from_secs(10))?.into_result()?;
//! assert_eq!(reply.as_deref(), Some("paint the fence"));
//! # Ok(())
//! # }
//! ```
//!
//! # Large states
//! To take a snapshot, the library clones the state on the state machine's thread, and encodes the clone on
//! another thread. While the state is cloned, no command is applied. While the clone is encoded, there are
//! two copies of the state in memory.
//!
//! Neither matters for a state of a few tens of megabytes. For a larger state, keep its parts in persistent
//! maps (crates `rpds` and `imbl`, with their feature `serde`). Their clones share memory with the original.
//! If even writing the whole state takes too long, keep it in a database, and implement
//! `quorate::state::OnDiskStateMachine` instead.
//!
//! # Which types
//! Commands, replies and states are encoded in [CBOR](https://www.rfc-editor.org/rfc/rfc8949), with the names
//! of their fields and variants. Any ordinary serde type works, including those with `tag`, `untagged`,
//! `flatten` or `skip_serializing_if`, `serde_json::Value`, `Option<Option<T>>`, and maps with keys of any
//! type.
//!
//! **A value is preserved or refused, never changed.** The library decodes each value again when it encodes
//! it, and compares the two. It refuses a value if
//!
//! - it is nested more than 128 levels deep. Each struct, tuple, list, map and variant with data is a level,
//!   and a variant with named or several fields is two. The limit keeps a command from overflowing the stack
//!   of a server;
//! - it cannot be decoded, such as an empty list with `skip_serializing_if` but without `default`, or a
//!   128-bit integer inside `tag`, `untagged` or `flatten`, where serde does not support it;
//! - it would be decoded as another value, such as a variant of an untagged enum that an earlier variant also
//!   matches.
//!
//! | refused value | what happens |
//! |---|---|
//! | a command | The call returns `CallError::Encoding`, and nothing is sent |
//! | a reply | The command has taken effect. Its caller gets `CallError::ReplyNotEncoded` |
//! | the state | Snapshots and backups fail, so the log is kept and grows. The logger warns, and [`Counters::snapshots_failed`](crate::Counters::snapshots_failed) counts the failures. Change the value with a command, or correct the type and restart |
//!
//! The comparison sees what `Serialize` shows of a value. So it cannot notice that a field with `skip` is
//! lost, that an untagged enum inside the value has two variants that serde shows alike (a `String` and a
//! `PathBuf`), or that a flattened `None` is decoded as a `Some` whose fields are all left out.
//!
//! # Changing the types
//! The log and the sessions contain values that earlier versions of your program have encoded. During an
//! update, old and new servers run at the same time. A `Server` switches to a new
//! [version](Replicated::VERSION) when all servers know it: the guide (`docs/guide/upgrades.md`) shows how.
//! In any case, follow these rules:
//!
//! - **Fields and variants are known by their names**, and their order does not matter. To rename one, keep
//!   the old name on the wire with `#[serde(rename)]`. The fields of tuples have no names, so never reorder
//!   them.
//! - **Give a new field `#[serde(default)]`**, so that earlier commands, replies and snapshots can still be
//!   decoded.
//! - **A command with a field that a server does not have is unknown there**, like one with a new variant. It
//!   is never applied without that field. So never remove a field from a command. Give a new one
//!   `skip_serializing_if` too, so that older servers know the commands that do not use it.
//! - Do not use `#[serde(other)]` in commands. An older server would apply a new variant as that one.
//! - The same rules apply to queries. A server rejects a query that it does not know, and keeps running.
//! - In replies, answers and states, fields that the program does not have are ignored.
//!
//! If you build a [`Node`](crate::Node) yourself, it does not agree on versions with the others. Then never
//! change what `apply` does with an existing command, and update all nodes before any client uses a new
//! command. A node refuses commands that it does not know. But if a newer leader has accepted such a command,
//! the older nodes [stop](crate::StopReason::UnknownCommand) when it is committed, because their states would
//! differ from then on. Nothing is lost: after the update, they apply the command and continue.

pub(crate) mod encoding;
pub(crate) mod state_machine;
pub(crate) mod verify;

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    encoding::{Digest, EncodingError, decode, decode_command, encode},
    state_machine::Typed,
};

/// A state that is replicated to all nodes of a cluster: see [the module](self).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a state that can be replicated",
    label = "`Replicated` is not implemented for this type",
    note = "implement `quorate_node::Replicated` for it, as the first example of the crate's documentation does"
)]
pub trait Replicated: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// The commands that change the state. Usually this is an enum.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command, which its sender receives.
    type Reply: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// A read-only request, which is not written to the log. Usually an enum, or `()` if there is at most one.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// The latest version of the state that this program knows. The first version is 1.
    ///
    /// Increase it by one when the new program applies commands differently from the programs that run now.
    /// The servers continue as before until all of them know the new version. Then they all switch to it at
    /// the same entry of the log: see the guide (`docs/guide/upgrades.md`).
    const VERSION: u32 = 1;

    /// Whether each snapshot and backup is decoded again while it is written, and compared with the state.
    /// This needs memory for one more copy of the state, and more than doubles the processor time of a
    /// snapshot.
    ///
    /// Turn it off only if you cannot afford that, and the state has only [plain types](self#which-types).
    /// Otherwise a snapshot that cannot be decoded replaces the log, and **no server can be restarted**.
    const VERIFY_SNAPSHOTS: bool = true;

    /// Applies one command.
    ///
    /// It must be **deterministic**: the same commands in the same order must lead to the same state and the
    /// same replies on every node. So do not read clocks or files, draw random numbers, or depend on the
    /// order in which a hash map iterates. If a command needs the time, keep a clock in the state: see
    /// [`advance_time`](Self::advance_time).
    ///
    /// An invalid command is committed like any other. Report the error in the reply. After a panic, a
    /// replica stops applying until the program is corrected, or an operator skips the command.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Answers a query from `Group::query`, `Group::watch` or [`Handle::query_typed`](crate::Handle::query_typed).
    /// A panic fails only this query.
    ///
    /// Equal states must give equal answers. Otherwise, the result depends on which server is asked, and a watch
    /// reports changes that have not happened.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Tells the state that `passed` has gone by since the last call. Use this for leases, locks and values
    /// that expire: keep a clock in the state, and add `passed` to it. Also implement
    /// [`time_until_deadline`](Self::time_until_deadline), so that time passes even if no command comes.
    ///
    /// The time is part of the log, so it is the same on every replica. `passed` is a whole number of
    /// milliseconds. The leader measures it with its monotonic clock, and it stands still while there is no
    /// leader. Counted from the sending of its request, a lease never ends early, apart from one millisecond
    /// of rounding and the error in the rates of the clocks. A change of leader delays it: see the guide
    /// (`docs/guide/state_machines.md`).
    fn advance_time(&mut self, _passed: Duration) {}

    /// Returns the time **from now** until the next timer of the state expires, such as a lease. This is a delay,
    /// and not a point in time. The default is `None`, for a state without timers.
    ///
    /// The leader then lets [time pass](Self::advance_time) when it is due, usually within a tenth of a
    /// second, even if nobody sends a command. Without this method, a lease ends before the next command is
    /// applied, but reads may still see it until then. The library calls this method after each batch of
    /// commands, so it should be fast.
    ///
    /// ```
    /// # use std::{collections::VecDeque, time::Duration};
    /// # use quorate_node::Replicated;
    /// # use serde::{Deserialize, Serialize};
    /// /// Values that are forgotten after a minute.
    /// #[derive(Clone, Default, Serialize, Deserialize)]
    /// struct Cache {
    ///     now: Duration,
    ///     /// Each value with its expiry time, the oldest first.
    ///     values: VecDeque<(Duration, String)>,
    /// }
    ///
    /// const LIFETIME: Duration = Duration::from_secs(60);
    ///
    /// impl Replicated for Cache {
    ///     type Command = String;
    ///     type Reply = ();
    ///     type Query = String;
    ///     type Answer = bool;
    ///
    ///     fn apply(&mut self, value: String) {
    ///         self.values.push_back((self.now + LIFETIME, value));
    ///     }
    ///
    ///     fn query(&self, wanted: String) -> bool {
    ///         self.values.iter().any(|(_, value)| *value == wanted)
    ///     }
    ///
    ///     fn advance_time(&mut self, passed: Duration) {
    ///         self.now += passed;
    ///         self.values.retain(|(expiry, _)| *expiry > self.now);
    ///     }
    ///
    ///     fn time_until_deadline(&self) -> Option<Duration> {
    ///         let (expiry, _) = self.values.front()?;
    ///         Some(*expiry - self.now)
    ///     }
    /// }
    /// # let mut cache = Cache::default();
    /// # cache.apply("a".into());
    /// # cache.apply("b".into());
    /// # assert!(cache.query("a".into()) && cache.query("b".into()));
    /// # cache.advance_time(cache.time_until_deadline().unwrap());
    /// # assert!(cache.values.is_empty());
    /// ```
    fn time_until_deadline(&self) -> Option<Duration> {
        None
    }

    /// Switches to a new version of the state. The library calls this on every replica between the same two
    /// commands, once for each version above 1, in ascending order. This also happens in a new cluster.
    ///
    /// Either change the state here, or store the version in it, so that [`apply`](Self::apply) can check it.
    /// Like `apply`, this method must be deterministic. If it panics, the replica stops applying. A bare
    /// [`Node`](crate::Node) refuses a state with versions.
    fn begin_version(&mut self, _version: u32) {}

    /// Tells the state the [epoch](crate::leadership::FencingToken::epoch): before its first command, when
    /// its cluster was restored or recovered, and after `Group::begin_epoch`. Every replica is told between
    /// the same two commands.
    ///
    /// A restore takes the state back in time, so its counters give out the same numbers again. The epoch
    /// still grows, because it is at least the time of the restore, in milliseconds since 1970. So store it,
    /// and put it in front of tokens and ids that leave the cluster. This assumes that the clock of the
    /// restoring machine is later than the earlier epoch. On a bare [`Node`](crate::Node), it is
    /// [`Options::epoch`](crate::Options::epoch).
    fn begin_epoch(&mut self, _epoch: u64) {}

    /// Returns the version of the state that introduced this command. Until that version is in use, servers
    /// refuse the command ([`RejectionReason::VersionPending`](crate::RejectionReason::VersionPending)), because
    /// older programs would stop when they have to apply it.
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }

    /// Returns the digest by which servers compare their replicas. It is called on another
    /// thread, with a clone of the state. With `None`, the replicas are reported as unchecked.
    ///
    /// The default is [`Digest::of`] the state. Equal states must have equal digests in all programs with the
    /// same [`VERSION`](Self::VERSION).
    fn digest(&self) -> Option<Digest> {
        Digest::of(self).ok()
    }
}

/// An empty state, for a `Server` that is used only for its groups.
impl Replicated for () {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}
