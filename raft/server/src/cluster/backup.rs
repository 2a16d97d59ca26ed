//! Backups of the whole cluster.
//!
//! One server coordinates the backup. It finds an up-to-date replica of each group, has all their states
//! copied as of one instant, and then writes the copies sequentially. Groups that no server can copy are
//! listed as missing. [`Backups::write_backup`] is the entry point, [`crate::backup`] writes the file, and
//! [`crate::recovery`] restores it.
//!
//! # The cut
//! The states of all groups are copied as they were at one instant: a consistent cut.
//!
//! 1. All servers pause new commands and report the commit index of each group.
//! 2. Then one replica of each group copies its state, after a linearizable read.
//! 3. Commands resume. The cut is used only if each copy ends exactly at the index from step 1.
//!
//! **Why this is consistent.** Consider the instant between steps 1 and 2. Each copy contains only entries
//! committed before that instant (by step 3), and all such entries (by step 2). This is the double collect of
//! Afek et al., "Atomic Snapshots of Shared Memory" (JACM 1993). The argument relies on neither clocks nor
//! the pause, so a server that is partitioned or resumes early can at worst cause a retry.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read as _, Write},
    sync::Arc,
    time::Duration,
};

use crate::{
    admin::ClusterStatus,
    backup::{BackupWriter, CopyError, GroupManifest, Manifest},
    connection::Download,
    consensus::WriteSnapshotFn,
    env::{self, Instant, thread},
    group::GroupId,
    health::Kind,
    metadata::ServerId,
    node::{
        Export, Outcome, RejectionReason, Ticket,
        internals::{EncodingBudget, HandleExt as _},
    },
    protocol::{PeerRequest, rpc},
    replica::Replicas,
    services::{COPY_TIMEOUT, MetadataStore, PAUSE_MAX, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT, Services},
    task::{block_on, sleep, timeout, until},
    util::backoff::BackoffRange,
};

/// Backoff between attempts to take a consistent cut.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_millis(50), max: Duration::from_secs(2) };

/// The total size of the small states of one type that a server encodes ahead of their groups' next commands. It
/// writes the other states from their clones.
const ENCODED_BYTES_MAX: usize = 16 << 20;

/// Takes backups, and exports local states for backups that other servers coordinate.
pub(crate) struct Backups {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
}

impl Backups {
    pub(crate) fn new(services: &Services) -> Self {
        let Services { metadata, replicas, peers, .. } = services.clone();
        Self { metadata, replicas, peers }
    }

    /// Copies all available groups, after giving the unavailable ones time to recover.
    fn take_cut(&self) -> Result<(Sources, Cut), CutError> {
        let begin = Instant::now();
        let mut backoff = BACKOFF.start();
        loop {
            let waited = begin.elapsed();
            let servers = block_on(self.peers.running_servers(self.servers()));
            let servers = servers.into_iter().chain([self.metadata.server]).collect();
            let mut sources = block_on(self.find_sources(&self.all_groups(), &servers));
            let (problem, paused) = match sources.awaited() {
                Some((group, rejection)) if group == GroupId::METADATA || waited < COPY_TIMEOUT => {
                    let cause = self.explain(group, rejection, &self.peers.collect_status(PROBE_TIMEOUT));
                    (CutError::NoSource { group: self.metadata.describe(group), cause }, Duration::ZERO)
                }
                _ => {
                    let pause = Instant::now();
                    match self.cut(&mut sources, &servers) {
                        Ok(cut) => return Ok((sources, cut)),
                        Err(problem) => (problem, pause.elapsed()),
                    }
                }
            };
            if waited >= COPY_TIMEOUT || self.replicas.stop_reason().is_some() {
                return Err(problem);
            }
            // Keep commands paused for at most a third of the time.
            thread::sleep(backoff.next().max(2 * paused.min(PAUSE_MAX)));
        }
    }

    /// Writes a backup. The metadata group comes first and is always copied from this server.
    pub(crate) fn write_backup(&self, output: &mut dyn Write) -> Result<Manifest, CopyError> {
        let (sources, Cut { local, remote }) = self.take_cut().map_err(io::Error::other)?;
        let cluster = Manifest {
            cluster: self.metadata.initial_members.cluster(),
            clock_ms: env::unix_millis(),
            servers: self.metadata.public_addresses(),
            library_version: env!("CARGO_PKG_VERSION").to_owned(),
            groups: Vec::new(),
        };
        let metadata = self.metadata.snapshot();
        let mut backup = BackupWriter::begin(output, &cluster)?;
        local.add_to(&mut backup)?;
        for download in remote {
            backup.copy_groups(download)?;
        }
        let status = if sources.unavailable.is_empty() {
            ClusterStatus::default()
        } else {
            self.peers.collect_status(PROBE_TIMEOUT)
        };
        for (group, reason) in
            sources.unavailable.iter().filter(|(group, _)| !metadata.groups.was_removed(**group))
        {
            let reason = self.explain(*group, *reason, &status);
            backup.add_group(&self.empty_manifest(*group), |_| Err(io::Error::other(reason)))?;
        }
        // Fail if the metadata is missing, because nothing can be restored without it. Also fail if the main
        // group is missing and there are no named groups, because the backup then has no application state.
        let needed = if sources.len() == 2 { GroupId::MAIN } else { GroupId::METADATA };
        if let Some(reason) =
            backup.manifest().missing().find(|it| it.id <= needed).and_then(|it| it.error.clone())
        {
            return Err(io::Error::other(reason).into());
        }
        Ok(backup.finish()?)
    }
}

/// The server from which each group is copied.
#[derive(Default)]
struct Sources {
    found: BTreeMap<GroupId, ServerId>,
    /// Groups that no server can currently copy, each with the most relevant reason (`Stopped` if no replica
    /// responded).
    unavailable: BTreeMap<GroupId, RejectionReason>,
}

/// Why taking a consistent cut failed.
#[derive(Debug, thiserror::Error)]
enum CutError {
    #[error("no server has an up-to-date state of {group}: {cause}")]
    NoSource { group: String, cause: String },
    #[error("the metadata group has no leader")]
    NoLeader,
    #[error("the server has no replica of a requested group")]
    NoReplica,
    #[error("a group was created during the backup")]
    GroupCreated,
    #[error("{0} was just created and cannot be copied yet")]
    GroupNew(String),
    #[error(
        "{0} did not pause its commands; check that all servers can reach each other and are not overloaded"
    )]
    NotPaused(String),
    #[error("cannot copy {group}: {problem}")]
    NotCopied { group: String, problem: String },
    #[error(transparent)]
    Download(#[from] io::Error),
}

/// The state copies of a consistent cut. Remote copies stay on their servers until they are downloaded.
struct Cut {
    local: Exports,
    remote: Vec<Download>,
}

impl Sources {
    /// Returns the number of groups, with or without a source.
    fn len(&self) -> usize {
        self.found.len() + self.unavailable.len()
    }

    /// Returns an unavailable group that may recover soon, and why it is unavailable.
    fn awaited(&self) -> Option<(GroupId, RejectionReason)> {
        let mut awaited = self.unavailable.iter().filter(|(_, reason)| !needs_operator(**reason));
        awaited.next().map(|(group, reason)| (*group, *reason))
    }

    fn on(&self, server: ServerId) -> Vec<GroupId> {
        self.found.iter().filter(|(_, source)| **source == server).map(|(group, _)| *group).collect()
    }
}

/// Returns whether a replica that reports this reason cannot recover on its own.
const fn needs_operator(reason: RejectionReason) -> bool {
    matches!(reason, RejectionReason::StateMachineFailed { .. })
}

impl Backups {
    /// Returns all groups, including the metadata group.
    fn all_groups(&self) -> BTreeSet<GroupId> {
        self.metadata.snapshot().groups.groups().map(|(group, _)| group).chain([GroupId::METADATA]).collect()
    }

    /// Finds an up-to-date replica of each group on one of `servers`, preferring the local server.
    async fn find_sources(&self, groups: &BTreeSet<GroupId>, servers: &BTreeSet<ServerId>) -> Sources {
        let unavailable = groups.iter().map(|group| (*group, RejectionReason::Stopped)).collect();
        let mut sources = Sources { unavailable, ..Sources::default() };
        let own = self.metadata.server;
        for server in [own].into_iter().chain(servers.iter().copied().filter(|server| *server != own)) {
            let mut groups: Vec<_> = sources.unavailable.keys().copied().collect();
            // Copy the metadata group only from this server. Local groups are written first, and a restore
            // needs the metadata before all other groups.
            groups.retain(|group| {
                self.is_placed_on(*group, server) && (*group != GroupId::METADATA || server == own)
            });
            if groups.is_empty() {
                continue;
            }
            let blockers = self
                .peers
                .call(server, rpc::CanExport(groups.clone()), RESPONSE_TIMEOUT)
                .await
                .unwrap_or_default();
            for (group, blocker) in groups.into_iter().zip(blockers) {
                match (blocker, sources.unavailable.get_mut(&group)) {
                    (None, _) => {
                        sources.unavailable.remove(&group);
                        sources.found.insert(group, server);
                    }
                    (Some(RejectionReason::Stopped), _) | (_, None) => {}
                    // Prefer a transient reason, because it is worth waiting if any replica may recover by
                    // itself.
                    (Some(new), Some(known))
                        if *known == RejectionReason::Stopped || needs_operator(*known) =>
                    {
                        *known = new;
                    }
                    (Some(_), Some(_)) => {}
                }
            }
        }
        sources
    }

    fn is_placed_on(&self, group: GroupId, server: ServerId) -> bool {
        let metadata = self.metadata.snapshot();
        let placement = metadata.groups.group(group);
        placement.is_none_or(|placement| placement.replica_on(server).is_some())
    }

    /// Makes one attempt to copy the groups in `sources`, plus any created since the sources were chosen.
    fn cut(&self, sources: &mut Sources, servers: &BTreeSet<ServerId>) -> Result<Cut, CutError> {
        let is_listed_exactly = |sources: &Sources| {
            self.all_groups().iter().eq(sources.found.keys()) && sources.unavailable.is_empty()
        };
        if sources.len() == 2 && sources.on(self.metadata.server).len() == 2 && is_listed_exactly(sources) {
            // Without named groups, the backup is consistent without pausing commands. Copying also syncs the
            // metadata, so check afterward that no group was created concurrently.
            let (cut, _) = self.copy_states(sources)?;
            return if is_listed_exactly(sources) { Ok(cut) } else { Err(CutError::GroupCreated) };
        }
        let committed = block_on(self.pause_servers(servers, PAUSE_MAX));
        let copied = block_on(self.update_sources(sources, servers, &committed))
            .and_then(|()| self.copy_states(sources));
        block_on(self.pause_servers(servers, Duration::ZERO));
        let (cut, indexes) = copied?;
        match indexes.into_iter().find(|(group, index)| committed.get(group) != Some(index)) {
            None => Ok(cut),
            Some((group, _)) => Err(CutError::NotPaused(self.metadata.describe(group))),
        }
    }

    /// Pauses commands on `servers`. Returns the highest commit index reported for each group.
    async fn pause_servers(&self, servers: &BTreeSet<ServerId>, time: Duration) -> BTreeMap<GroupId, u64> {
        let request = rpc::Pause(u32::try_from(time.as_millis()).unwrap_or(u32::MAX));
        let replies = self.peers.call_all(servers.iter().copied(), request, PAUSE_MAX * 3 / 4).await;
        let mut committed = BTreeMap::new();
        for (group, index) in replies.into_values().flatten() {
            let known = committed.entry(group).or_insert(index);
            *known = index.max(*known);
        }
        committed
    }

    /// Updates `sources` for groups that were created or removed before the pause.
    async fn update_sources(
        &self,
        sources: &mut Sources,
        servers: &BTreeSet<ServerId>,
        committed: &BTreeMap<GroupId, u64>,
    ) -> Result<(), CutError> {
        if timeout(PAUSE_MAX, self.metadata.sync()).await != Some(true) {
            return Err(CutError::NoLeader);
        }
        let mut groups = self.all_groups();
        sources.found.retain(|group, _| groups.remove(group));
        sources.unavailable.retain(|group, _| groups.remove(group));
        // Omit new groups that have no entries yet. The application recreates such a group when it starts it
        // in the restored cluster.
        let has_no_entry = |group: &GroupId| {
            let is_asked =
                |server: &ServerId| servers.contains(server) || !self.is_placed_on(*group, *server);
            committed.get(group).is_none_or(|index| *index == 0) && self.servers().iter().all(is_asked)
        };
        groups.retain(|group| !has_no_entry(group));
        let new = self.find_sources(&groups, servers).await;
        sources.found.extend(new.found);
        match new.unavailable.keys().next() {
            Some(group) => Err(CutError::GroupNew(self.metadata.describe(*group))),
            None => Ok(()),
        }
    }

    /// Explains why a group rejects requests, naming a stalled disk or replica if there is one. A stalled
    /// replica is unaware of its stall, so its own rejection reason would blame the other servers.
    fn explain(&self, group: GroupId, reason: RejectionReason, status: &ClusterStatus) -> String {
        let reason = if reason == RejectionReason::Stopped { RejectionReason::NoLeader } else { reason };
        let name = Some(self.metadata.name_of(group));
        let mut conditions =
            status.servers.values().flat_map(|server| server.conditions.iter().map(|it| (server.id, it)));
        match conditions.find(|(_, it)| {
            it.kind == Kind::DiskStalled || (it.kind == Kind::ReplicaStalled && it.group == name)
        }) {
            Some((server, stall)) if reason.is_retryable() => format!("{server} says: {}", stall.message),
            _ => reason.to_string(),
        }
    }

    fn servers(&self) -> BTreeSet<ServerId> {
        self.metadata.latest_addresses().into_keys().collect()
    }

    /// Copies the states on all source servers concurrently. Also returns the last index in each copy.
    fn copy_states(&self, sources: &Sources) -> Result<(Cut, BTreeMap<GroupId, u64>), CutError> {
        let own = self.metadata.server;
        let others: BTreeSet<_> = sources.found.values().copied().filter(|server| *server != own).collect();
        let begin = |server: &ServerId| {
            self.peers.connection_to(*server)?.download(&PeerRequest::Export(sources.on(*server)).into())
        };
        let mut remote = others.iter().map(begin).collect::<io::Result<Vec<_>>>()?;
        let local = block_on(self.export(&sources.on(own)))?;
        let mut indexes: BTreeMap<_, _> = local.indexes().collect();
        for (server, download) in others.into_iter().zip(&mut remote) {
            for group in sources.on(server) {
                let mut index = [0; 8];
                download.read_exact(&mut index)?;
                indexes.insert(group, u64::from_le_bytes(index));
            }
        }
        Ok((Cut { local, remote }, indexes))
    }
}

/// Point-in-time copies of local states, unaffected by later commands.
struct Exports(Vec<(GroupManifest, WriteSnapshotFn)>);

// Each server's part in a backup: pausing its replicas and copying their states.
impl Backups {
    /// Returns, for each group, why this server cannot export an up-to-date state, or `None` if it can.
    pub(crate) async fn export_blockers(&self, groups: &[GroupId]) -> Vec<Option<RejectionReason>> {
        let stopped = || Ticket::rejected(RejectionReason::Stopped);
        let barrier =
            |group: &GroupId| self.replicas.get(*group).map_or_else(stopped, |it| it.read_barrier());
        let barriers: Vec<_> = groups.iter().map(barrier).collect();
        let mut end = sleep(RESPONSE_TIMEOUT / 2);
        let mut blockers = Vec::new();
        for (group, barrier) in groups.iter().zip(barriers) {
            blockers.push(match until(&mut end, barrier).await {
                Some(Outcome::Applied(())) => {
                    let failed_at = self.replicas.get(*group).and_then(|replica| replica.failed_at());
                    failed_at.map(|index| RejectionReason::StateMachineFailed { index })
                }
                Some(Outcome::Rejected(rejection)) => Some(rejection.reason),
                Some(Outcome::Unknown(_)) | None => Some(RejectionReason::ReadTimeout),
            });
        }
        blockers
    }

    /// Pauses new commands on all local replicas for `time`, or resumes them if `time` is zero. Returns the
    /// commit indexes once the commands in flight have completed.
    pub(crate) async fn pause_replicas(&self, time: Duration) -> Vec<(GroupId, u64)> {
        let time = time.min(PAUSE_MAX);
        let replicas = self.replicas.all();
        let tickets: Vec<_> =
            replicas.iter().map(|replica| (replica.group, replica.node.pause_commands(time))).collect();
        // A replica responds within half of `time`, unless its state machine blocks it.
        let mut end = sleep(time * 5 / 8);
        let mut committed = Vec::new();
        for (group, ticket) in tickets {
            committed.extend(
                until(&mut end, ticket).await.and_then(Outcome::applied).map(|index| (group, index.0)),
            );
        }
        committed
    }

    /// Copies the states of these groups. Each contains every command that was acknowledged before this call.
    async fn export(&self, groups: &[GroupId]) -> Result<Exports, CutError> {
        let budget = EncodingBudget::new(ENCODED_BYTES_MAX);
        let mut tickets = Vec::new();
        for group in groups {
            let replica = self.replicas.get(*group).ok_or(CutError::NoReplica)?;
            tickets.push((replica.node.export_within(budget.clone()), replica));
        }
        let mut end = sleep(COPY_TIMEOUT);
        let mut exports = Vec::new();
        for (ticket, replica) in tickets {
            let group = replica.group;
            let problem = match until(&mut end, ticket).await {
                Some(Outcome::Applied(Export { last, write, .. })) => {
                    let index = last.index.0;
                    let term = last.term.0;
                    let state_version = replica.state_version();
                    let manifest = GroupManifest { index, term, state_version, ..self.empty_manifest(group) };
                    exports.push((manifest, write));
                    continue;
                }
                Some(Outcome::Rejected(rejection)) => rejection.to_string(),
                Some(Outcome::Unknown(reason)) => reason.to_string(),
                None => "its state machine is unresponsive".to_owned(),
            };
            return Err(CutError::NotCopied { group: self.metadata.describe(group), problem });
        }
        Ok(Exports(exports))
    }

    /// Exports the states of `groups` to another server, which receives their last indexes immediately and
    /// downloads the states later.
    pub(crate) fn write_exports(&self, groups: &[GroupId], output: &mut dyn Write) -> io::Result<()> {
        let exports = block_on(self.export(groups)).map_err(io::Error::other)?;
        for (_, index) in exports.indexes() {
            output.write_all(&index.to_le_bytes())?;
        }
        output.flush()?;
        let mut stream = BackupWriter::begin(output, &Manifest::default())?;
        exports.add_to(&mut stream)?;
        stream.finish().map(drop)
    }

    /// Returns a group manifest with only the ID and name set.
    fn empty_manifest(&self, group: GroupId) -> GroupManifest {
        GroupManifest { id: group, name: self.metadata.name_of(group), ..GroupManifest::default() }
    }
}

impl Exports {
    /// Returns the last index that each state contains.
    fn indexes(&self) -> impl Iterator<Item = (GroupId, u64)> {
        self.0.iter().map(|(group, _)| (group.id, group.index))
    }

    /// Adds the states to a backup, freeing each one as soon as it is written.
    fn add_to(self, backup: &mut BackupWriter<'_>) -> io::Result<()> {
        self.0.into_iter().try_for_each(|(group, write)| backup.add_group(&group, write))
    }
}
