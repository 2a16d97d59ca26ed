//! A harness that runs a replica's state machine without a node. Also used by the typed state machine tests.

use std::{path::PathBuf, sync::mpsc};

use tempfile::TempDir;

pub(crate) use super::ReplicaMachine;
use super::*;
use crate::{
    consensus::NodeId,
    data_dir::{DataDir, Skips},
    env::file_system,
    health::Conditions,
    logging,
    replica::{
        Digests, Failures, digests::DigestTracker, failure::ApplyGuard, feed::Recorder, state_type::StateType,
    },
    sessions::{Reply, SystemState},
    state::{State, StateDirs},
};

/// State shared by the replicas of one server.
pub(crate) struct Host {
    failures: Arc<Failures>,
    directory: TempDir,
}

impl Host {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(file_system(), directory.path()).unwrap();
        let skips = Arc::new(Skips::open(file_system(), data.join("skips")).unwrap());
        Self { failures: Arc::new(Failures::open(&data, &skips, &logging::discard()).unwrap()), directory }
    }

    pub(crate) fn states(&self) -> PathBuf {
        self.directory.path().join("states")
    }

    /// Starts replica `node` of group 7, as a node would. Also returns its last applied entry.
    pub(crate) fn start<S: State>(&self, node: u64, state: S) -> (ReplicaMachine, EntryId) {
        let group = GroupId(7);
        let mut machine = ReplicaMachine::new(GroupState {
            group,
            user: state
                .open_in(StateDirs::new(file_system(), self.states()).dir(group, NodeId(node)))
                .unwrap(),
            state_type: StateType::of::<S>(),
            system: SystemState::new(53, 1),
            initial: S::IS_ON_DISK.then(|| InitialState::on_disk(None)),
            guard: ApplyGuard::new(&self.failures, group, "orders", LogIndex::ZERO),
            feed: Recorder::new(Arc::default()),
            conditions: Conditions::new(logging::discard()),
            versions: Arc::default(),
            digest: DigestTracker::new(&Digests::new(None), group),
            last_at_start: LogIndex::ZERO,
            applied: EntryId::ZERO,
            _alive: Arc::default(),
        });
        let applied = machine.recover().unwrap().unwrap_or_default();
        (machine, applied)
    }
}

impl ReplicaMachine {
    /// Applies a session command as the next entry.
    pub(crate) fn apply_next(
        &mut self,
        command: impl Into<Bytes>,
    ) -> Result<Option<SessionResponse>, DatabaseError> {
        if self.failure().is_some() {
            return Ok(None);
        }
        let applied = self.apply(EntryId::new(1, self.state.applied.index.0 + 1), &command.into());
        if self.failure().is_some() { Ok(None) } else { applied.map(Some) }
    }

    /// Puts the state one version behind, as in a group that starts at a version above 1.
    pub(crate) fn require_migration(&mut self) {
        self.state.system.migrated -= 1;
    }

    pub(crate) fn view<V: 'static>(&self) -> V {
        let (sender, receiver) = mpsc::channel();
        self.query(ReplicaQuery(Box::new(move |state, _| sender.send(state.view()).unwrap())));
        *receiver.recv().unwrap().unwrap().downcast().unwrap()
    }

    pub(crate) fn snapshot_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.snapshot()(&mut bytes).unwrap();
        bytes
    }
}

#[test]
fn corrupt_commands_are_rejected_without_being_applied() {
    let mut machine = Host::new().start(1, ()).0;
    for corrupt in ["", "\x31", "\x32\x01"] {
        let response = machine.apply_next(corrupt).unwrap();
        assert_eq!(response, Some(SessionResponse::Rejected(SessionRejection::NotUnderstood)), "{corrupt:?}");
    }
    assert!(!machine.state.digest.is_changed);
}

/// A newer version may know the command, so this node would diverge if it ignored it and continued.
#[test]
fn unknown_command_kind_is_rejected_and_stops_the_node_if_committed() {
    let mut machine = Host::new().start(1, ()).0;
    for newer in ["\x2f", "\x35", "hello"] {
        assert!((machine.state.state_type.checks.new)(&newer.into()).is_err(), "{newer:?}");
        assert!(machine.apply_next(newer).unwrap_err().is::<UnknownCommand>(), "{newer:?}");
    }
}

#[test]
fn epoch_increases_even_if_clock_goes_backward() {
    let mut machine = Host::new().start(1, ()).0;
    for (at_least, begun) in [(100, 100), (7, 101), (101, 102)] {
        let response = machine.apply_next(SystemCommand::BeginEpoch(at_least).encode_plain()).unwrap();
        assert_eq!(
            (response, machine.report().epoch),
            (Some(SessionResponse::Applied(Reply::Epoch(begun))), begun)
        );
    }
}
