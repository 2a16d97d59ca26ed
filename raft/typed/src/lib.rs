//! Replicates your own type, with typed commands and replies.
//!
//! A `Server` encodes commands for you and applies each exactly once. With a bare [`Node`](quorate_node::Node), you
//! encode them yourself, and a retried command may be applied more than once:
//!
//! ```
//! use std::{collections::VecDeque, time::Duration};
//!
//! use quorate_node::{Node, consensus::{MemStorage, NodeId}, transport::MemNetwork};
//! use quorate_typed::{Replicated, Typed, encode};
//! use serde::{Deserialize, Serialize};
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
//! let node = Node::start(id, state_machine, storage, transport)?;
//!
//! let propose = |command| encode(&command).map(|command| node.handle().propose(command));
//! let _add = propose(Command::Add("paint the fence".into()))?;
//! let take = propose(Command::Take)?;
//! let reply = take.wait_result(Duration::from_secs(10))?;
//! assert_eq!(reply.as_deref(), Some("paint the fence"));
//! # Ok(())
//! # }
//! ```
//!
//! # Large states
//! To take a snapshot, the library clones the state on the state machine's thread, while no commands are applied. A
//! small state, of up to 1 MiB, is also encoded on that thread. If the state is larger, or was larger at its last
//! snapshot, the clone is encoded on another thread instead.
//!
//! A backup covers all groups of a server, so it encodes even small states on another thread. If a small state is
//! about to change before the backup has written it, the state machine's thread encodes it first. Each server does
//! that for up to 16 MiB per state type and backup. After that, the thread only hashes the state, so that the backup
//! can check that its clone has not changed.
//!
//! [Verification](Replicated::VERIFY_SNAPSHOTS) decodes another copy of the state.
//! `docs/guide/operations.md` says how much memory to allow. Three kinds of types need more:
//!
//! - If a type deserializes from a borrowed string, as `SmolStr` does, its strings are in memory once more while a
//!   snapshot is decoded. Use `String` or `Arc<str>` for large values.
//! - When a state with `tag`, `untagged`, `flatten` or a `Value` is loaded, the encoding of those parts stays in memory
//!   until the library has checked that no field is lost. That check decodes the state a second time if those parts
//!   are inside a tuple. It also does so if their types have changed since the snapshot was written, unless they have
//!   only gained fields or lost [removed fields](Replicated::REMOVED_FIELDS).
//! - If a `Serialize` implementation sorts or copies a whole collection, commands wait for that at the start of each
//!   snapshot. The library then serializes the first elements of each collection on the state machine's thread, so
//!   that it can notice later if the [clone has changed](Replicated). Use an ordered map instead.
//!
//! These costs are negligible for a few tens of megabytes. Keep larger state in persistent maps (the `rpds`
//! or `imbl` crate with the `serde` feature), whose clones share memory with the original. If even writing
//! the whole state takes too long, keep it in a database and implement `quorate::state::OnDiskStateMachine`
//! instead.
//!
//! # Which types
//! Commands, replies and states are encoded in [CBOR](https://www.rfc-editor.org/rfc/rfc8949), with the names
//! of their fields and variants. Any ordinary serde type works, including those with `tag`, `untagged`,
//! `flatten` or `skip_serializing_if`, `serde_json::Value`, `Option<Option<T>>`, and maps with keys of any
//! type.
//!
//! **The encoding never changes a value.** The library decodes each value right after encoding it, and compares the
//! result with the original. It rejects a value if:
//!
//! - it is a query or a new command (one that is not in the log yet), and exceeds one of three limits when decoded:
//!   320 MiB of memory; 250,000 non-empty maps, not counting structs; or 1,250,000 lists, maps and structs inside
//!   `tag`, `untagged`, `flatten` or a `Value`. The memory is estimated from the sizes of the value's types. A
//!   non-empty map counts as at least 512 bytes, and a non-empty B-tree as at least 11 elements. These limits keep a
//!   request from exhausting a server's memory. `docs/guide/limits.md` names the types for which they do not;
//! - it is nested more than 128 levels deep, or 100 for a new command, which leaves room for the state to
//!   wrap the command's data. Each struct, tuple, list, map and data-carrying variant counts as one level,
//!   and a variant with named or multiple fields as two. The limit keeps a value from overflowing a server's
//!   stack. A bare [`Node`](quorate_node::Node) rejects a command of more than 100 levels in the same way as an
//!   unknown command;
//! - it cannot be decoded, such as an empty list with `skip_serializing_if` but without `default`, or a
//!   128-bit integer inside `tag`, `untagged` or `flatten`, where serde does not support it;
//! - it would decode to a different value, such as an untagged enum variant that an earlier variant also
//!   matches, or a `skip_deserializing` field that does not have its default value.
//!
//! Some types **normalize** a float or a string that they read, for example by rounding a decimal. Such a difference is
//! accepted in a query, a reply or an answer. In a command, it is accepted if the decoded value itself round-trips
//! exactly (on a bare `Node`, use [`encode_new_command`]). A state must always round-trip exactly, because a restored
//! replica would otherwise diverge.
//!
//! Inside `tag`, `untagged`, `flatten` or a `Value`, such a difference can also mean that the type has ignored a
//! field and filled in a default. To rule that out, the library alters the field in the encoding and checks that the
//! type notices. This takes two or more decodings for each field that differs. If many fields differ, the library
//! decodes a copy in which collections above 2 KiB are shortened. A custom `Deserialize` implementation may thus get
//! input that its type never writes, and should return an error for it. The library catches a panic too, but the
//! panic hook still runs.
//!
//! | rejected value | consequence |
//! |---|---|
//! | a command | The call returns `CallError::Encoding`, and nothing is sent. If a client without this check sends it, the server rejects it as an unknown command |
//! | a reply | The command has taken effect. Its caller gets `CallError::ReplyNotEncoded` |
//! | the state | Snapshots and backups fail, so the log keeps growing. A warning is logged, and [`Counters::snapshots_failed`](quorate_node::Counters::snapshots_failed) counts the failures. Change the value with a command, or fix the type and restart |
//!
//! The round-trip check sees only what `Serialize` exposes. It cannot detect that a `skip` field is lost,
//! that a nested untagged enum has two variants that serialize identically (a `String` and a `PathBuf`), or
//! that a flattened `None` is decoded as a `Some` with all its fields omitted.
//!
//! # Unknown fields
//! A server rejects a command or query with a field that it does not know, unless the field's value is null. It would
//! otherwise apply the command as if that field had not been sent.
//!
//! Serde does not reveal what it ignores inside `tag`, `untagged`, `flatten` or a `serde_json::Value`. If a command
//! contains any of these, the server decodes it, encodes the result again, and compares the two encodings: **every
//! key of the original must reappear in the second encoding, unless its value is null**.
//!
//! The comparison counts how often each path of keys, such as `items.note`, occurs in each encoding. It ignores array
//! positions, which leaves one gap. Suppose that the type ignores `note` in one element of `items`, and fills in a
//! default `note` in another element. The two counts are then equal. The server still detects the unknown field if
//! that field has data and the default is empty (such as `0`, `false` or `""`), because it also counts the keys with
//! data separately. Otherwise, the unknown field goes unnoticed.
//!
//! A command from a Rust client with the same types as the server always passes this check. Other clients, and
//! clients with earlier types, must not use any of the following anywhere in such a command:
//!
//! - an `alias`, a duplicate key, or a key that the type normalizes, for example to lower case;
//! - an explicit value such as `[]`, `0` or `false` for a field that `skip_serializing_if` then omits.
//!
//! A command that is already in the log can no longer be rejected, so it may use all of these. A replica halts on
//! such a command only if a key does not reappear and the type provably ignores that key. The proof is that the
//! command decodes to the same result when the key's value is replaced with other values.
//!
//! # Changing the types
//! The log and the client sessions contain values encoded by earlier versions of the application, and old and
//! new servers run side by side during a rolling upgrade. A `Server` switches to a new
//! [version](Replicated::VERSION) once all servers support it (see `docs/guide/upgrades.md`). Always follow
//! these rules:
//!
//! - **Fields and variants are identified by name**, so their order does not matter. To rename one, keep the
//!   old name on the wire with `#[serde(rename)]`. Tuple fields have no names, so never reorder them.
//! - **Give a new field `#[serde(default)]`**, so that earlier commands, replies and snapshots can still be
//!   decoded.
//! - **In a state, make a new field an `Option`, or give it `skip_serializing_if`.** Leave it unset while older
//!   binaries run, because they stop at a snapshot that has data in a field that they do not know. To them, even a
//!   default value is data if it is an enum variant, a struct, a `Duration` or a decimal. To remove a field from a
//!   state, list it in [`REMOVED_FIELDS`](Replicated::REMOVED_FIELDS).
//! - **Never remove a field from a command**, because it would become [unknown](#unknown-fields). Give a new field
//!   `skip_serializing_if`, so that older servers accept commands that do not use it.
//! - In a command with `tag`, `untagged`, `flatten` or a `Value`, **never add `alias` or `skip_serializing_if` to an
//!   existing field** while clients with the earlier types are running. Their commands would be rejected.
//! - Do not use `#[serde(other)]` in commands. An older server would apply a new variant as the fallback
//!   variant.
//! - The same rules apply to queries. A server rejects a query that it does not know, and keeps running.
//! - Unknown fields in replies and answers are ignored.
//!
//! A bare [`Node`](quorate_node::Node) does not negotiate versions with its peers. If you use one, never change how
//! `apply` handles an existing command, and upgrade all nodes before any client uses a new command. A node
//! rejects commands that it does not recognize. However, if a newer leader accepts such a command, older
//! nodes [stop](quorate_node::StopReason::UnknownCommand) when it commits, because their states would otherwise
//! diverge. Nothing is lost: once upgraded, they apply the command and continue.
//!
//! # How to read the code
//! `lib.rs` defines [`Replicated`]. `state_machine.rs` has [`Typed`], which adapts it to a node's state machine
//! trait, and `query.rs` runs typed queries through a node's handle. `clone_check` takes snapshots, and detects
//! clones that share mutable data. `verify.rs` reads a snapshot back as it is written.
//!
//! `encoding.rs` has the functions that encode and decode values, and `encoding` their parts. There, `serializer.rs`
//! and `deserializer.rs` map serde's data model to CBOR, within the bounds of `limits.rs`. `digest.rs` hashes values,
//! for the round-trip check and to compare replicas. Three files find data that a type ignores: `unknown_fields.rs`
//! in commands and queries, `lost_fields.rs` in states, and `normalization.rs` in values that change when they are
//! decoded. They build on `keys.rs`, which compares two encodings, and `probe.rs`, which tests whether a type reads a
//! key.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod clone_check;
mod encoding;
mod query;
mod state_machine;
mod verify;

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    encoding::{
        Digest, EncodingError, decode, decode_command, decode_new_command, encode, encode_new_command,
    },
    query::QueryTyped,
    state_machine::Typed,
};

/// What the `quorate` crate needs to run typed state machines on a server. May change in any release.
#[doc(hidden)]
pub mod internals {
    pub use crate::{
        clone_check::{Exportable, SHARED_DATA},
        encoding::{
            SeenAnswer, decode_forwarded_command, decode_query, encode_answer, encode_query, encode_within,
            read_state,
        },
        verify::{SharedVerifier, write_and_verify},
    };
}

/// A typed state machine that is replicated to all nodes in a cluster. See the [crate documentation](self).
///
/// **A clone should not share mutable data with the original**, as it does through an `Arc<Mutex<_>>`, because a state
/// above 1 MiB is snapshotted from a clone. Persistent maps and `Arc::make_mut` are safe.
///
/// If a clone changes, the library logs an error, fails any snapshot of that clone, and encodes later ones while commands
/// wait. In a [large state](self#large-states), it can miss a change that happens just before the clone is encoded, past
/// the first 1,024 elements of a collection or the first 4,096 of the state. A restart would then apply that command again.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a replicated state machine",
    label = "`Replicated` is not implemented for this type",
    note = "implement `quorate_typed::Replicated` for it, as in the first example in the crate documentation"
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

    /// The latest state machine version that this build of the application supports. The first version is 1.
    ///
    /// Increment the version when a new release applies commands differently from the deployed ones. Servers
    /// keep the old behavior until all of them support the new version, then all switch at the same log
    /// entry. See `docs/guide/upgrades.md`.
    ///
    /// Only a `Server` negotiates versions. A bare [`Node`](quorate_node::Node) fails to start if the version is above
    /// 1: see `docs/guide/nodes.md`, and [how to change the types](self#changing-the-types) without versions.
    const VERSION: u32 = 1;

    /// Whether each snapshot and backup is decoded as it is written, and compared with the state.
    /// Verification needs memory for one more copy of the state, and more than doubles a snapshot's CPU time.
    ///
    /// Disable verification only if you cannot afford it and the state has only [plain
    /// types](self#which-types). Otherwise an undecodable snapshot can replace the log, after which **no
    /// server can be restarted**.
    const VERIFY_SNAPSHOTS: bool = true;

    /// The names of the fields that were removed from the state on purpose.
    ///
    /// A replica stops if a snapshot or the initial state has data in a field that the type ignores, because its next
    /// snapshot would lose that data for good. The error names the field. To discard the data, list the name here, and
    /// keep it for as long as older snapshots, backups or the initial state may be loaded. `"name"` matches at any depth,
    /// and `".name"` only at the top level, so prefer that for a field of the state itself.
    ///
    /// Zero, `false`, `None`, an empty string and an empty collection count as no data. A collection or struct that has
    /// elements is data, whatever they are. Data that reappears under another name, as with `alias`, is not lost.
    ///
    /// These fields can be reported although nothing is lost, and must then be listed too:
    ///
    /// - inside `tag`, `untagged` or `flatten`, one that `#[serde(from)]` converts to another field and value, or whose
    ///   stored value a new `skip_serializing_if` omits;
    /// - one with `skip_deserializing` that only some elements of a list or tuple have.
    const REMOVED_FIELDS: &'static [&'static str] = &[];

    /// Whether [`apply`](Self::apply), or a method that handles time or epochs, may block or take more than a few
    /// microseconds. If not, a standalone node [calls them on its main loop](quorate_node::StateMachine::may_block). A
    /// `Server` ignores this setting.
    const MAY_BLOCK: bool = true;

    /// Applies one command.
    ///
    /// This method must be **deterministic**: the same commands in the same order must produce the same state
    /// and replies on every node. Do not read clocks or files, generate random numbers, or depend on hash map
    /// iteration order. If a command needs the time, keep a clock in the state: see
    /// [`advance_time`](Self::advance_time).
    ///
    /// An invalid command is committed like any other. Report the error in the reply. After a panic, a
    /// replica stops applying commands until the application is fixed or an operator skips the command.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Answers a query from `Group::query`, `Group::watch` or [`QueryTyped`].
    /// A panic fails only this query.
    ///
    /// Equal states must give equal answers. Otherwise, the result depends on which server is asked, and a watch
    /// reports changes that have not happened.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Notifies the state machine that `passed` has elapsed since the last call. Use this for leases, locks
    /// and expiring values: keep a clock in the state and add `passed` to it. Also implement
    /// [`time_until_deadline`](Self::time_until_deadline), so that time advances even when no commands
    /// arrive.
    ///
    /// Time is recorded in the log, so it is the same on every replica. `passed` is a whole number of
    /// milliseconds. The leader measures it with its monotonic clock, and time does not advance while there
    /// is no leader. A lease's duration, measured from when the request for it was sent, is never cut short,
    /// except by clock drift and one millisecond of rounding. A leader change delays expiry: see
    /// `docs/guide/state_machines.md`.
    ///
    /// Time advances before each command, which therefore sees the time at which the leader received it. Reads do not
    /// advance it. In an idle group, a query can see a clock that is 5 s old, and older after a long idle period.
    fn advance_time(&mut self, _passed: Duration) {}

    /// Returns the time **from now** until the state machine's next timer, such as a lease, expires. The
    /// result is a delay, not a point in time. The default is `None`, for state machines without timers.
    ///
    /// The leader [advances time](Self::advance_time) when the deadline is reached, even if no command arrives,
    /// and reads see the effect one commit later. Each deadline costs a log entry, so round deadlines up if they are
    /// frequent. A deadline that stays due is retried once per [tick](quorate_node::Options::tick).
    ///
    /// A deadline also refreshes the clock that queries see. To keep that clock at most about a second old, return at
    /// most one second.
    ///
    /// Without this method, a lease still expires before the next command is applied, but reads may see the expired
    /// lease until then. The library calls this method after each batch of commands, so it should be fast.
    ///
    /// ```
    /// # use std::{collections::VecDeque, time::Duration};
    /// # use quorate_typed::Replicated;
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

    /// Switches to a new state machine version. The library calls this at the same log position on every
    /// replica, once for each version above 1, in ascending order. It does so even in a new cluster.
    ///
    /// Either migrate the state here, or store the version so that [`apply`](Self::apply) can check it. Like
    /// `apply`, this method must be deterministic. If it panics, the replica stops applying commands. A bare
    /// [`Node`](quorate_node::Node) rejects versioned state machines.
    fn begin_version(&mut self, _version: u32) {}

    /// Notifies the state machine of the [epoch](quorate_node::leadership::FencingToken::epoch). Every replica calls
    /// this at the same log position, in three cases: before the first command, after a restore or recovery,
    /// and after `Group::begin_epoch`.
    ///
    /// A restore rolls the state back, so any counters in the state may repeat earlier values. To keep tokens
    /// and IDs that leave the cluster unique, store the epoch and prefix them with it. A restore raises the
    /// epoch to at least the current Unix time in milliseconds, so epochs keep increasing as long as the
    /// restoring machine's clock is ahead of the previous epoch.
    ///
    /// On a bare [`Node`](quorate_node::Node), the epoch is [`Options::epoch`](quorate_node::Options::epoch), or
    /// the one that was stored with an import if that is higher.
    fn begin_epoch(&mut self, _epoch: u64) {}

    /// Returns the state machine version that introduced this command. Until that version is active, servers
    /// reject the command with [`RejectionReason::VersionPending`](quorate_node::RejectionReason::VersionPending),
    /// because older servers would stop if they had to apply it.
    fn introduced_in(_command: &Self::Command) -> u32 {
        1
    }

    /// Returns the digest that servers use to compare their replicas. Called on a background thread, on a
    /// clone of the state. If it returns `None`, the replicas are reported as unchecked.
    ///
    /// The group pauses while the state is cloned, and a slow clone is reported as a stall in `apply`. A comparison
    /// skips a replica that needs more than ten seconds to reach the comparison's log entry.
    ///
    /// The default implementation calls [`Digest::of`]. Equal states must have equal digests in all builds
    /// with the same [`VERSION`](Self::VERSION).
    fn digest(&self) -> Option<Digest> {
        Digest::of(self).ok()
    }
}

/// An empty state machine, for a `Server` that is used only for its groups.
impl Replicated for () {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}
