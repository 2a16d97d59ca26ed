//! Versions of a state: makes all servers switch to a new version at the same entry of the log.
//!
//! During a rolling update, old and new programs run at the same time, and all of them must apply each command in the
//! same way. So the servers do not switch to a new version of a [state](crate::Replicated::VERSION) when its program is
//! started, but at an entry of the log. The leader writes that entry in three steps:
//!
//! 1. It **asks** all servers that have a replica, or will get one, which version their programs support. If one of
//!    them supports only the old version, or does not answer, the leader tries again later. Until then, it is possible
//!    to return to the old program on every server.
//! 2. It has all of them **promise** not to run an older program again. A server writes the promise into the file
//!    `versions` in its directory before it answers. After that, an older program refuses to start with this directory.
//! 3. It writes the **entry**, at which every replica calls [`begin_version`](crate::Replicated::begin_version).
//!
//! The promises are necessary because of entries that are not committed yet. Suppose that the leader fails just after
//! it has written the entry into its own log, and that an operator then returns to the old program everywhere. When the
//! failed server is restarted, it may become the leader again and commit the entry. All old programs would then stop at
//! it.
//!
//! A server without a promise may still run an older program, for example if it joins at this very moment. It stops at
//! the entry, or at a later snapshot, before it applies anything.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slog::{Logger, warn};

use super::{
    address_book::AddressBook,
    codec,
    directory::Standing,
    error::ServerError,
    machine::{Machine, Replica, ReplicaResponse},
    operator::Operator,
    protocol::{Answer, Request},
    register::Order,
};
use crate::{
    consensus::NodeId,
    env::sync::Mutex,
    group::{GroupId, server_of},
    runtime::{Completion, Handle, Outcome, RefusalReason, Ticket},
    sessions::SessionResponse,
    storage::FileSystem,
    typed::State,
    util::{alarm::Alarm, atomic_file, backoff::Backoff},
};

/// The timeout for the answer of another server. It is short, because stopping this server waits for the answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// The shortest and the longest pause before the leader asks the others again which versions they support.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

/// If an update of all servers takes longer than this, a warning is logged.
const UPDATE: Duration = Duration::from_secs(3600);

/// The program is too old for the current version of a state.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the servers have switched to version {needed} of the state, and this program supports it only up to version \
    {known}: start a program that supports version {needed}"
)]
pub struct ProgramTooOld {
    /// The version that the program must support ([`Replicated::VERSION`](crate::Replicated::VERSION)).
    pub needed: u32,
    /// The latest version that the program supports.
    pub known: u32,
}

/// The answer of a server about its versions of a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Knowledge {
    /// The latest version that its program supports.
    pub(crate) known: u32,
    /// The version that its program must support.
    pub(crate) needed: u32,
}

impl Default for Knowledge {
    fn default() -> Self {
        Self { known: 1, needed: 1 }
    }
}

impl Knowledge {
    pub(super) fn check(self) -> Result<(), ProgramTooOld> {
        let Self { known, needed } = self;
        if known < needed { Err(ProgramTooOld { needed, known }) } else { Ok(()) }
    }
}

/// The versions of the states on this server. Groups that have always had version 1 are not listed, and cost nothing.
#[derive(Default)]
pub(crate) struct Versions {
    groups: Mutex<BTreeMap<GroupId, Version>>,
    /// The file `versions` and its content. `None` in tests.
    file: Option<Mutex<VersionsFile>>,
}

#[derive(Clone, Copy)]
struct Version {
    knowledge: Knowledge,
    in_force: u32,
}

struct VersionsFile {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    needed: BTreeMap<GroupId, u32>,
}

impl Default for Version {
    fn default() -> Self {
        Self { knowledge: Knowledge::default(), in_force: 1 }
    }
}

impl Versions {
    /// Reads the versions from the file `path` in the server's directory.
    pub(super) fn open(files: Arc<dyn FileSystem>, path: PathBuf) -> Result<Self, ServerError> {
        let needed: BTreeMap<GroupId, u32> = match atomic_file::read(&*files, &path) {
            Ok(bytes) => {
                let needed = atomic_file::check(&bytes).and_then(|needed| codec::decode(needed).ok());
                needed.ok_or_else(|| ServerError::Damaged(path.clone()))?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(source) => return Err(ServerError::Directory { path, source }),
        };
        let version = |needed| {
            let knowledge = Knowledge { needed, ..Knowledge::default() };
            Version { knowledge, ..Version::default() }
        };
        let groups = needed.iter().map(|(group, needed)| (*group, version(*needed))).collect();
        let file = Some(Mutex::new(VersionsFile { files, path, needed }));
        Ok(Self { groups: Mutex::new(groups), file })
    }

    fn of(&self, group: GroupId) -> Version {
        self.groups.lock().get(&group).copied().unwrap_or_default()
    }

    /// Returns the active version of the group's state, as far as this server has applied its log.
    pub(super) fn in_force(&self, group: GroupId) -> u32 {
        self.of(group).in_force
    }

    /// Returns which versions of these groups' states this server supports and needs.
    pub(super) fn knowledge(&self, groups: &[GroupId]) -> Vec<Knowledge> {
        groups.iter().map(|group| self.of(*group).knowledge).collect()
    }

    /// Notes that the program supports the group's state up to version `known`. The other servers ask for this before
    /// the group gets a replica here.
    pub(super) fn know(&self, group: GroupId, known: u32) {
        if known > 1 {
            self.groups.lock().entry(group).or_default().knowledge.known = known;
        }
    }

    /// Checks the version before the program runs a replica of this group. The program supports the state up to version
    /// `known`.
    pub(super) fn begin_replica(&self, group: GroupId, known: u32) -> Result<(), ProgramTooOld> {
        let mut groups = self.groups.lock();
        if known == 1 && !groups.contains_key(&group) {
            return Ok(());
        }
        let version = groups.entry(group).or_default();
        version.knowledge.known = known;
        version.knowledge.check()
    }

    /// Notes that this version is active, according to the group's log or a snapshot.
    pub(super) fn begin(&self, group: GroupId, version: u32) -> Result<(), ProgramTooOld> {
        if version == 1 {
            return Ok(());
        }
        let mut groups = self.groups.lock();
        let known = groups.entry(group).or_default();
        known.knowledge.needed = known.knowledge.needed.max(version);
        known.in_force = known.in_force.max(version);
        known.knowledge.check()
    }

    /// Returns whether this server's program supports a later version of the group's state than the active one.
    pub(super) fn is_outdated(&self, group: GroupId) -> bool {
        let Version { knowledge, in_force } = self.of(group);
        in_force < knowledge.known
    }

    /// Returns all groups for which the program supports a later version than the active one.
    pub(super) fn outdated(&self) -> Vec<GroupId> {
        let groups = self.groups.lock();
        let outdated = groups.iter().filter(|(_, version)| version.in_force < version.knowledge.known);
        outdated.map(|(group, _)| *group).collect()
    }

    /// Removes a group that no longer has a replica on this server. The program supports its state up to version
    /// `known`, if it still uses the group.
    pub(super) fn forget(&self, group: GroupId, known: Option<u32>) {
        self.groups.lock().remove(&group);
        self.know(group, known.unwrap_or(1));
    }

    /// Promises not to run a program that is too old for these versions. The promise is durable when this returns.
    /// Returns `false` if the current program does not support the versions.
    pub(super) fn promise(&self, versions: &[(GroupId, u32)]) -> io::Result<bool> {
        {
            let mut groups = self.groups.lock();
            let knows = |(group, version): &(GroupId, u32)| {
                groups.get(group).is_some_and(|known| known.knowledge.known >= *version)
            };
            if !versions.iter().all(knows) {
                return Ok(false);
            }
            for (group, version) in versions {
                let knowledge = &mut groups.entry(*group).or_default().knowledge;
                knowledge.needed = knowledge.needed.max(*version);
            }
        }
        self.write().map(|()| true)
    }

    /// Stores the needed versions in the file, unless it already contains them.
    pub(super) fn write(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let mut file = file.lock();
        let needed: BTreeMap<_, _> = {
            let groups = self.groups.lock();
            let needed = groups.iter().map(|(group, version)| (*group, version.knowledge.needed));
            needed.filter(|(_, needed)| *needed > 1).collect()
        };
        if needed != file.needed {
            let encoded = codec::encode(&needed).map_err(io::Error::other)?;
            atomic_file::write(&*file.files, &file.path, &atomic_file::with_checksum(&encoded))?;
            file.needed = needed;
        }
        Ok(())
    }
}

/// Proposes a command to the replica on this server. Refuses a command that was introduced in a later version of the
/// state than the active one, because servers with older programs would stop at it.
pub(super) fn propose<R: State>(
    handle: &Handle<Machine<R>>,
    book: &AddressBook,
    group: GroupId,
    command: Bytes,
) -> Ticket<SessionResponse<ReplicaResponse<R::Reply>>> {
    if R::VERSION > 1 {
        let in_force = book.versions.in_force(group);
        // The command must be decoded only during an update.
        if in_force < R::VERSION && Replica::<R>::introduced_in(&command) > in_force {
            let (completion, ticket) = Completion::ticket();
            completion.complete(Outcome::refused(RefusalReason::VersionPending, None));
            return ticket;
        }
    }
    handle.propose(command)
}

/// Determines when a leader asks the other servers for new versions, and when it warns that one of them does not
/// support them.
pub(super) struct Rollout {
    next: Duration,
    pauses: Backoff,
    held_up: Alarm,
}

impl Rollout {
    pub(super) fn new(seed: u64) -> Self {
        let pauses = Backoff::new(PAUSE.0, PAUSE.1, seed);
        Self { next: Duration::ZERO, pauses, held_up: Alarm::after(UPDATE) }
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        now >= self.next
    }

    /// Notes that the others were asked, and what prevents a new version, if anything does.
    pub(super) fn note(&mut self, now: Duration, obstacle: Option<String>, logger: &Logger) {
        self.next = now + self.pauses.next();
        match obstacle {
            Some(obstacle) if self.held_up.raise(now) => {
                warn!(logger, "a new version of the state cannot begin yet: {obstacle}");
            }
            Some(_) => {}
            None => {
                self.held_up.clear(now);
                self.pauses.reset();
            }
        }
    }
}

/// The result of asking the servers for new versions.
#[derive(Default)]
pub(super) struct Agreement {
    /// The versions to which the groups can switch.
    pub(super) ready: Vec<(GroupId, u32)>,
    /// The reason why another group cannot switch, if there is one.
    pub(super) obstacle: Option<String>,
}

impl Operator {
    /// Asks the servers of these groups to which version of the state they can switch, and has them promise not to run
    /// an older program.
    pub(super) async fn agree_on_versions(&self, groups: &BTreeMap<GroupId, BTreeSet<NodeId>>) -> Agreement {
        let versions = &self.book.versions;
        let mut agreed: BTreeMap<GroupId, u32> =
            groups.keys().map(|group| (*group, versions.of(*group).knowledge.known)).collect();
        let mut obstacle = None;
        let mut servers: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        for (group, of_group) in groups {
            of_group.iter().for_each(|server| servers.entry(*server).or_default().push(*group));
        }
        for (server, groups) in &servers {
            let known = match self.ask_server(*server, Request::Versions(groups.clone())).await {
                Some(Answer::Versions(known)) if known.len() == groups.len() => known,
                Some(_) => vec![Knowledge::default(); groups.len()],
                None => {
                    obstacle = Some(format!("{server} does not answer"));
                    agreed.retain(|group, _| !groups.contains(group));
                    continue;
                }
            };
            for (group, Knowledge { known, .. }) in groups.iter().zip(known) {
                let Some(agreed) = agreed.get_mut(group) else { continue };
                if known < *agreed {
                    obstacle = Some(format!("the program on {server} supports only version {known}"));
                    *agreed = known;
                }
            }
        }
        agreed.retain(|group, version| *version > versions.in_force(*group));
        for (server, groups) in &servers {
            let promised = groups.iter().filter_map(|group| Some((*group, *agreed.get(group)?)));
            let promised: Vec<_> = promised.collect();
            if promised.is_empty() {
                continue;
            }
            if self.ask_server(*server, Request::PromiseVersions(promised)).await != Some(Answer::Done) {
                obstacle = Some(format!("{server} cannot write to its directory, or was stopped"));
                agreed.retain(|group, _| !groups.contains(group));
            }
        }
        Agreement { ready: agreed.into_iter().collect(), obstacle }
    }

    async fn ask_server(&self, server: NodeId, request: Request) -> Option<Answer> {
        if server == self.main.status().core.id {
            return Some(answer(&self.book.versions, &request));
        }
        let address = self.book.address_of(server)?;
        self.surroundings.ask(&address, &request, PATIENCE).await.ok()
    }

    /// Checks whether a group can get a replica on `server`. The program there must support the version of the state
    /// that the replicas of the `members` need. If not, returns what to do.
    ///
    /// A server that does not answer is not refused, because it may only be down for a moment.
    pub(super) async fn check_version(
        &self,
        group: GroupId,
        members: &[NodeId],
        server: NodeId,
    ) -> Result<(), String> {
        let ask = async |server| match self.ask_server(server, Request::Versions(vec![group])).await {
            Some(Answer::Versions(versions)) => versions.first().copied(),
            _ => None,
        };
        let mut needed = 1;
        for member in members {
            needed = needed.max(ask(server_of(*member)).await.map_or(1, |member| member.needed));
        }
        match ask(server).await {
            Some(Knowledge { known, .. }) if known < needed => Err(format!(
                "the group needs version {needed} of its state, and the program on {server} supports it only up to \
                version {known}: start a later program there, which must start this group too"
            )),
            _ => Ok(()),
        }
    }

    /// Switches the main group's state to a new version, if this server leads and all servers support that version.
    /// Returns the reason if this is not possible.
    pub(super) async fn begin_version(&self) -> Option<String> {
        // Include servers that are about to join, because they have already checked whether their programs are new
        // enough.
        let directory = self.book.directory();
        let staying = directory.listings().filter(|(_, listing)| listing.standing != Standing::Leaving);
        let servers = staying.map(|(node, _)| node).collect();
        let Agreement { ready, obstacle } =
            self.agree_on_versions(&BTreeMap::from([(GroupId::MAIN, servers)])).await;
        for (_, version) in ready {
            // If this command is lost, the leader repeats it.
            drop(self.main.propose(Order::BeginVersion(version).encode_plain()));
        }
        obstacle
    }
}

/// Answers another server that asks for the versions of this one.
pub(super) fn answer(versions: &Versions, request: &Request) -> Answer {
    match request {
        Request::Versions(groups) => Answer::Versions(versions.knowledge(groups)),
        Request::PromiseVersions(promised) => match versions.promise(promised) {
            Ok(true) => Answer::Done,
            Ok(false) => {
                Answer::Impossible("the program on this server does not support the version".to_owned())
            }
            Err(error) => Answer::Impossible(error.to_string()),
        },
        _ => Answer::NotUnderstood,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::LocalFileSystem;

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn a_promise_outlives_the_program_and_refuses_an_older_one() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Versions::open(Arc::new(LocalFileSystem), directory.path().join("versions")).unwrap();
        let versions = open();
        versions.begin_replica(GROUP, 2).unwrap();
        assert!(!versions.promise(&[(GROUP, 3)]).unwrap(), "it does not know version 3");
        assert!(!versions.promise(&[(GroupId::MAIN, 2)]).unwrap(), "it knows version 1 of all others");
        assert!(open().begin_replica(GROUP, 1).is_ok(), "nothing was promised");

        assert!(versions.promise(&[(GROUP, 2)]).unwrap());
        assert_eq!(open().begin_replica(GROUP, 1), Err(ProgramTooOld { needed: 2, known: 1 }));
        assert_eq!(open().begin_replica(GROUP, 3), Ok(()));
        assert_eq!(open().begin_replica(GroupId::MAIN, 1), Ok(()));
    }

    #[test]
    fn only_groups_that_the_program_knows_better_are_outdated() {
        let versions = Versions::default();
        versions.begin_replica(GroupId::MAIN, 1).unwrap();
        versions.begin_replica(GROUP, 3).unwrap();
        assert_eq!(versions.outdated(), [GROUP]);
        versions.begin(GROUP, 2).unwrap();
        assert_eq!((versions.in_force(GROUP), versions.outdated()), (2, vec![GROUP]));
        versions.begin(GROUP, 3).unwrap();
        assert_eq!((versions.in_force(GROUP), versions.outdated()), (3, vec![]));
        assert_eq!(versions.begin(GROUP, 4), Err(ProgramTooOld { needed: 4, known: 3 }));
    }
}
