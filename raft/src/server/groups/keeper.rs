//! The keeper, a thread that makes the groups of a server match the catalogue. It starts and deletes the replicas on
//! this server, and changes the members of the groups that this server leads.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use slog::{info, warn};

use super::Groups;
use crate::{
    consensus::{Membership, NodeId, RoleKind, Status},
    group::{GroupId, server_of},
    runtime::{Clock as _, Outcome, SystemClock, Ticket},
    server::{
        catalogue::{Entry, GroupChange},
        register::Order,
        replica_handle::ReplicaHandle,
        surroundings::block_on,
        versions::{Agreement, Rollout},
    },
    util::alarm::Alarm,
};

/// The maximum number of groups whose members are changed at the same time. Each change may have to send the whole
/// state of a group.
const CHANGES_MAX: usize = 16;

/// The pause before a failed change of members is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// The timeout for recording in the catalogue that a group has settled. After that, it is tried again.
const PATIENCE: Duration = Duration::from_secs(2);

/// The time that a program has to start the groups that have replicas on its server, before a warning is logged.
const START: Duration = Duration::from_secs(60);

/// The interval of the checks for groups that were not started, and of the free disk space.
const LOOK: Duration = Duration::from_secs(10);

/// Makes the groups of a server match the catalogue. Idle groups cost nothing.
pub(in crate::server) struct GroupKeeper {
    groups: Arc<Groups>,
    clock: SystemClock,
    /// Groups that have changed in the catalogue, or that still have data on this server.
    due: BTreeSet<GroupId>,
    /// Whether the log was searched for groups that were removed while this server was down.
    has_searched: bool,
    /// Changes of members that are in progress.
    changes: BTreeMap<GroupId, MemberChange>,
    /// When to repeat changes that have failed.
    later: BTreeMap<GroupId, Duration>,
    /// Raised if a replica cannot be started or deleted.
    trouble: Alarm,
    /// Raised if members cannot be changed.
    held_up: Alarm,
    /// Raised if the program has not started a group that has a replica on this server.
    unstarted: Alarm,
    /// The time of the next check for such groups, and of the free disk space.
    next_look: Duration,
    rollout: Rollout,
}

struct MemberChange {
    /// The desired members of the group.
    members: Vec<NodeId>,
    ticket: Ticket<Membership>,
}

impl GroupKeeper {
    pub(in crate::server) fn new(groups: Arc<Groups>) -> Self {
        Self {
            groups,
            clock: SystemClock::new(),
            due: BTreeSet::new(),
            has_searched: false,
            changes: BTreeMap::new(),
            later: BTreeMap::new(),
            trouble: Alarm::default(),
            held_up: Alarm::after(Duration::from_secs(10)),
            unstarted: Alarm::after(START),
            next_look: Duration::ZERO,
            rollout: Rollout::new(0),
        }
    }

    /// Does all work that is due. Call this several times a second.
    pub(in crate::server) fn round(&mut self) {
        let ground = &self.groups.ground;
        self.due.extend(ground.book.groups.take_changed());
        // While the catalogue is outdated, it may lack a replica that was moved to this server.
        let is_current = ground.book.is_current();
        if is_current && !self.has_searched {
            self.has_searched = true;
            let held = ground.engine().and_then(|engine| engine.log.groups().ok()).unwrap_or_default();
            self.due.extend(held.into_iter().filter(|group| *group != GroupId::MAIN));
        }
        let due: Vec<_> = self.due.iter().copied().collect();
        for group in due {
            if self.keep(group, is_current) {
                self.due.remove(&group);
            }
        }
        self.change_members();
        self.settle();
        let now = self.clock.now();
        if now >= self.next_look {
            self.next_look = now + LOOK;
            self.groups.ground.look_at_disk();
            self.look_for_unstarted(now);
        }
        if self.rollout.is_due(now) {
            self.begin_versions();
        }
    }

    /// Switches the groups that this server leads to new versions of their states, as soon as all servers support them.
    fn begin_versions(&mut self) {
        let book = &self.groups.ground.book;
        let mut outdated = BTreeMap::new();
        for group in book.versions.outdated().into_iter().filter(|group| *group != GroupId::MAIN) {
            let status = self.groups.replica(group).map(|replica| replica.status().core);
            // A new leader may not have applied the command yet that has switched to the version.
            let is_mine =
                |core: &Status| core.role == RoleKind::Leader && core.applied >= core.hard_state.commit;
            if status.is_some_and(|core| is_mine(&core))
                && let Some(entry) = book.groups.read().group(group)
            {
                outdated.insert(group, entry.members.iter().map(|node| server_of(*node)).collect());
            }
        }
        if outdated.is_empty() {
            return;
        }
        let Agreement { ready, obstacle } = block_on(self.groups.operator.agree_on_versions(&outdated));
        for (group, version) in ready {
            if let Some(replica) = self.groups.replica(group) {
                // If this command is lost, the leader repeats it.
                drop(replica.propose(Order::BeginVersion(version).encode_plain()));
            }
        }
        self.rollout.note(self.clock.now(), obstacle, &self.groups.ground.logger);
    }

    /// Starts or deletes this server's replica of the group. Returns whether this is done.
    fn keep(&mut self, group: GroupId, is_current: bool) -> bool {
        let done = match self.groups.bring_up(group) {
            Ok(true) => Ok(true),
            Ok(false) if is_current => {
                self.groups.clear_away(group).map(|()| true).map_err(|error| error.to_string())
            }
            Ok(false) => Ok(false),
            Err(error) => Err(error.to_string()),
        };
        let (now, logger) = (self.clock.now(), &self.groups.ground.logger);
        match done {
            Ok(is_done) => {
                if is_done && self.trouble.clear(now).is_some() {
                    info!(logger, # "resolved", "the replicas on this server can be started and deleted again");
                }
                is_done
            }
            Err(reason) => {
                if self.trouble.raise(now) {
                    warn!(
                        logger,
                        "cannot start or delete this server's replica of {group}, and will try again: {reason}"
                    );
                }
                false
            }
        }
    }

    /// Logs a warning if the program has not started a group that has a replica on this server.
    fn look_for_unstarted(&mut self, now: Duration) {
        let ground = &self.groups.ground;
        let name = {
            let catalogue = ground.book.groups.read();
            let is_missing = |group| self.groups.site(group).is_none();
            let mut here = catalogue.groups().filter(|(_, entry)| entry.replica_on(ground.server).is_some());
            here.find(|(group, _)| is_missing(*group)).map(|(_, entry)| entry.name.clone())
        };
        let Some(name) = name else {
            self.unstarted.clear(now);
            return;
        };
        if self.unstarted.raise(now) {
            warn!(
                ground.logger,
                "the group {name} must have a replica on this server, but this program does not start it: call \
                `server.group({name:?}).start(…)` on every server"
            );
        }
    }

    /// Begins to change the members of the groups that this server leads to the desired ones.
    fn change_members(&mut self) {
        let now = self.clock.now();
        self.later.retain(|_, later| *later > now);
        let is_mine = |(group, _): &(GroupId, &Entry)| {
            self.groups.replica(*group).is_some_and(|replica| replica.leads())
        };
        // Wait until the catalogue is current. An outdated one would repeat changes that were made long ago.
        let has_work = self.groups.ground.book.groups.read().unsettled().any(|entry| is_mine(&entry));
        if !has_work || block_on(self.groups.operator.refresh_within(PATIENCE)).is_err() {
            return;
        }
        let wanted: Vec<_> = {
            let catalogue = self.groups.ground.book.groups.read();
            let unsettled = catalogue.unsettled().filter(|(group, _)| !self.later.contains_key(group));
            unsettled.map(|(group, entry)| (group, entry.members.clone())).collect()
        };
        for (group, members) in wanted {
            let Some(replica) = self.groups.replica(group) else { continue };
            if let Some(change) = self.changes.get(&group) {
                // The desired members have changed. Stop waiting for nodes that are no longer among them.
                let given_up = change.members.iter().filter(|node| !members.contains(node));
                // The outcome is visible in the change of members that waited for this node.
                given_up.for_each(|node| drop(replica.remove(*node)));
                let is_included = change.members.iter().all(|node| members.contains(node));
                if !is_included || change.members.len() == members.len() {
                    continue;
                }
                // Start a new change, so that nodes which have caught up need not wait for the others.
                self.changes.remove(&group);
            }
            if self.changes.len() >= CHANGES_MAX {
                continue;
            }
            if let Err(reason) = self.check_newcomers(group, &*replica, &members) {
                self.put_off(group, &reason);
            } else if replica.leads() {
                let ticket = replica.set_voters(&members);
                self.changes.insert(group, MemberChange { members, ticket });
            }
        }
    }

    /// Checks whether the programs on the servers that get a replica of the group support the version of its state. The
    /// catalogue has chosen these servers without knowing their programs.
    fn check_newcomers(
        &self,
        group: GroupId,
        replica: &dyn ReplicaHandle,
        members: &[NodeId],
    ) -> Result<(), String> {
        let ground = &self.groups.ground;
        // Groups whose state has only one version need not ask.
        if ground.book.versions.in_force(group) == 1 {
            return Ok(());
        }
        let core = replica.status().core;
        let mut newcomers = members.iter().filter(|member| !core.membership.contains(**member));
        newcomers.try_for_each(|new| {
            block_on(self.groups.operator.check_version(group, &[core.id], server_of(*new)))
        })
    }

    /// Notes why the members of a group cannot be changed now. The change is repeated later.
    fn put_off(&mut self, group: GroupId, reason: &str) {
        let now = self.clock.now();
        self.later.insert(group, now + PAUSE);
        if self.held_up.raise(now) {
            let logger = &self.groups.ground.logger;
            warn!(logger, "cannot change the members of {group} now, and will try again: {reason}");
        }
    }

    /// Records in the catalogue which groups have their desired members now.
    fn settle(&mut self) {
        let ended: Vec<_> = self
            .changes
            .iter_mut()
            .filter_map(|(group, change)| Some((*group, change.ticket.try_take()?)))
            .collect();
        let (mut settled, mut failed) = (Vec::new(), Vec::new());
        for (group, outcome) in ended {
            let Some(MemberChange { members, .. }) = self.changes.remove(&group) else { continue };
            match outcome {
                Outcome::Applied(_) => settled.push(GroupChange::Settle { group, members }),
                Outcome::NotAccepted(refusal) => failed.push((group, refusal.to_string())),
                Outcome::Unknown(reason) => failed.push((group, reason.to_string())),
            }
        }
        // If this fails, the next round finds that the members are already the desired ones, and records it then.
        if !settled.is_empty() && block_on(self.groups.operator.change_groups(&settled, PATIENCE)).is_ok() {
            self.held_up.clear(self.clock.now());
        }
        failed.into_iter().for_each(|(group, reason)| self.put_off(group, &reason));
    }
}
