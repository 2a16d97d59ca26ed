//! The groups of a server, without the main group: the replicas on this server, and the connections of clients to those
//! on other servers.
//!
//! The [catalogue](super::catalogue) lists all groups and the servers that have their replicas. The program starts the
//! groups with [`Server::group`](super::Server::group). A replica runs on this server when the catalogue lists it here
//! and the program has started the group. Whenever the catalogue changes, a thread, the [keeper](keeper), starts or
//! stops replicas accordingly.

mod backup;
mod error;
mod ground;
mod keeper;
mod leaders;
mod metrics;
mod site;
mod survey;

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use self::site::{Birth, Site};
pub use self::{error::GroupError, ground::GroupTuning};
pub(super) use self::{
    ground::{Engine, Ground, Part},
    keeper::GroupKeeper,
    metrics::GroupMetrics,
    site::SiteOf,
};
use super::{
    catalogue::{GroupChange, GroupReply},
    downloads::Downloads,
    operation::{OperationError, refused},
    operator::Operator,
    protocol::{Answer, GroupRequest, Reason},
    reception::Pending,
    replica_handle::ReplicaHandle,
    responder::RequestContext,
    service::say,
    surroundings::block_on,
};
use crate::{
    consensus::{NodeId, StorageError},
    env::{sync::RwLock, unix_millis},
    group::{GroupId, server_of},
    runtime::{NodeStatus, RefusalReason},
    server::codec,
    typed::State,
};

/// The maximum length of a group's name in bytes.
const NAME_MAX: usize = 200;

/// The maximum number of groups that are created at once. Together they are as large as one large command.
const CHANGES_MAX: usize = 1_000;

/// The timeout for moving a replica. It is long, because the new replica may have to receive a large state.
const MOVE_PATIENCE: Duration = Duration::from_secs(30 * 60);

/// The groups of a server, without the main group.
pub(super) struct Groups {
    pub(super) ground: Arc<Ground>,
    operator: Arc<Operator>,
    /// The groups that the program has started.
    sites: RwLock<BTreeMap<GroupId, Arc<dyn Site>>>,
    /// A counter that chooses the server to which the next client is sent.
    turn: AtomicUsize,
    /// The downloads in progress.
    downloads: Downloads,
}

impl Groups {
    pub(super) fn new(ground: Arc<Ground>, operator: Arc<Operator>) -> Self {
        Self {
            ground,
            operator,
            sites: RwLock::default(),
            turn: AtomicUsize::new(0),
            downloads: Downloads::new(),
        }
    }

    /// Returns the ids of the groups with these names. Creates groups that do not exist.
    pub(super) fn find_or_create(
        &self,
        names: &[String],
        on: &[String],
        patience: Duration,
    ) -> Result<Vec<GroupId>, GroupError> {
        for name in names {
            match name.len() {
                0 => return Err(GroupError::NoName),
                length if length > NAME_MAX => {
                    return Err(GroupError::NameTooLong { length, max: NAME_MAX });
                }
                _ => {}
            }
        }
        let any = names.first().map(String::as_str).unwrap_or_default();
        let failed = |error| GroupError::of_operation(any, error);
        if !self.ground.book.is_current() {
            // The catalogue from before the last stop may contain groups that were removed since then.
            block_on(self.operator.refresh_within(patience)).map_err(failed)?;
        }
        let missing: Vec<_> = names.iter().filter(|name| self.find(name).is_none()).collect();
        if !missing.is_empty() {
            let servers = on.iter().map(|server| self.find_server(server)).collect::<Result<Vec<_>, _>>();
            let (servers, clock_ms) = (servers.map_err(failed)?, unix_millis());
            let create = |name: &&String| GroupChange::Create {
                name: (*name).clone(),
                servers: servers.clone(),
                clock_ms,
            };
            let changes: Vec<_> = missing.iter().map(create).collect();
            for changes in changes.chunks(CHANGES_MAX) {
                for reply in block_on(self.operator.change_groups(changes, patience)).map_err(failed)? {
                    match reply {
                        GroupReply::Is(_) => {}
                        GroupReply::Full => return Err(GroupError::Full),
                        reply => return Err(failed(OperationError::Refused(self.words_of(reply)))),
                    }
                }
            }
        }
        let found = |name: &String| self.find(name).ok_or_else(|| GroupError::Removed(name.clone()));
        names.iter().map(found).collect()
    }

    /// Applies one change to the catalogue.
    fn change(&self, change: GroupChange, patience: Duration) -> Result<GroupReply, OperationError> {
        let replies = block_on(self.operator.change_groups(&[change], patience))?;
        replies.first().copied().ok_or(OperationError::GivenUp)
    }

    fn find(&self, name: &str) -> Option<GroupId> {
        self.ground.book.groups.read().find(name)
    }

    /// Returns the id of the server with this address or this id, such as `n3`.
    fn find_server(&self, server: &str) -> Result<u64, OperationError> {
        block_on(self.operator.find(server))
    }

    /// Starts an existing group. If this program has already started it, returns the same one.
    pub(super) fn open<R: State + Clone>(
        &self,
        group: GroupId,
        name: &str,
        tuning: GroupTuning,
        state: R,
    ) -> Result<Arc<SiteOf<R>>, GroupError> {
        let new = || Arc::new(SiteOf::new(group, name, &self.ground, tuning, state)) as Arc<dyn Site>;
        let site = Arc::clone(self.sites.write().entry(group).or_insert_with(new));
        let running = site.state_type();
        let any: Arc<dyn Any + Send + Sync> = site;
        let Ok(site) = any.downcast::<SiteOf<R>>() else {
            let given = std::any::type_name::<R>();
            return Err(GroupError::OtherType { name: name.to_owned(), running, given });
        };
        self.ground.book.versions.know(group, R::VERSION);
        if let Err(error) = self.bring_up(group) {
            self.sites.write().remove(&group);
            return Err(error);
        }
        if site.ended().is_some() { Err(GroupError::Removed(name.to_owned())) } else { Ok(site) }
    }

    fn site(&self, group: GroupId) -> Option<Arc<dyn Site>> {
        self.sites.read().get(&group).cloned()
    }

    /// Returns the group's replica on this server, if there is one.
    fn replica(&self, group: GroupId) -> Option<Arc<dyn ReplicaHandle>> {
        self.site(group)?.handle()
    }

    /// Returns the status of each replica on this server.
    pub(super) fn statuses(&self) -> Vec<(GroupId, NodeStatus)> {
        let sites: Vec<_> =
            self.sites.read().iter().map(|(group, site)| (*group, Arc::clone(site))).collect();
        sites.into_iter().filter_map(|(group, site)| Some((group, site.handle()?.status()))).collect()
    }

    /// Starts the replica that the catalogue lists on this server, and stops any other replica of the group. Returns
    /// whether the catalogue lists one.
    fn bring_up(&self, group: GroupId) -> Result<bool, GroupError> {
        let (birth, was_removed) = {
            let catalogue = self.ground.book.groups.read();
            let birth = catalogue.group(group).and_then(|entry| {
                let (node, founders) = (entry.replica_on(self.ground.server)?, entry.founders());
                let first = entry.members.get(group.0 as usize % entry.members.len().max(1));
                // This distributes the first leaders of many groups among the servers.
                let leads_first = first == Some(&node) && founders.voters.contains(node);
                Some(Birth { part: Part { group, node, founders }, epoch: entry.epoch, leads_first })
            });
            (birth, catalogue.was_removed(group))
        };
        let (site, is_here) = (self.site(group), birth.is_some());
        match (site, birth) {
            (Some(site), Some(birth)) => site.begin(birth)?,
            (Some(site), None) if was_removed => {
                site.end(RefusalReason::GroupRemoved);
                self.sites.write().remove(&group);
            }
            (Some(site), None) => site.leave(),
            (None, _) => {}
        }
        Ok(is_here)
    }

    /// Deletes the data of a group that has no replica on this server any more.
    fn clear_away(&self, group: GroupId) -> Result<(), StorageError> {
        let server = self.ground.server;
        let last = self.ground.book.groups.read().last_replica_on(group, server);
        match (last, self.ground.engine()) {
            (Some(last), Some(engine)) => {
                let known = self.site(group).map(|site| site.known_version());
                self.ground.book.versions.forget(group, known);
                engine.log.remove_group(group, last)?;
                Ok(self.ground.states.remove(group, None)?)
            }
            _ => Ok(()),
        }
    }

    /// Answers the request of a client to a group.
    pub(super) fn answer(&self, group: GroupId, request: GroupRequest) -> Pending {
        let Some(replica) = self.replica(group) else { return say(&self.direct(group, &request)).into() };
        let Ground { book, surroundings, tcp, .. } = &*self.ground;
        let max_bytes = tcp.max_message_bytes;
        replica.answer(request, RequestContext { group, book, surroundings, max_bytes })
    }

    /// Refers a client to a server that can answer it.
    fn direct(&self, group: GroupId, request: &GroupRequest) -> Answer {
        let book = &self.ground.book;
        if book.groups.read().was_removed(group) {
            return Answer::GroupRemoved;
        }
        if matches!(request, GroupRequest::Servers) {
            return Answer::Servers(book.servers(group, None));
        }
        let others: Vec<_> = {
            let catalogue = book.groups.read();
            let members = catalogue.group(group).map(|entry| &entry.members[..]).unwrap_or_default();
            members.iter().copied().filter(|node| server_of(*node) != self.ground.server).collect()
        };
        // Recommend another server each time, because this one may be down.
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let other = others.get(turn % others.len().max(1)).and_then(|node| book.address_of(*node));
        Answer::Refused { reason: Reason::NoLeader, leader: other }
    }

    /// Like [`answer`](Self::answer), for a thread of this server. Waits for the answer.
    fn answer_here(&self, group: GroupId, request: GroupRequest) -> Answer {
        let answer = match self.answer(group, request) {
            Pending::Known(answer) => answer.unwrap_or_default(),
            Pending::Later(answer) | Pending::Large(answer) | Pending::Waits(answer) => block_on(answer),
        };
        codec::decode(&answer).unwrap_or(Answer::NotUnderstood)
    }

    /// Returns the id of the group with this name, which must exist.
    pub(super) fn existing(&self, name: &str) -> Result<GroupId, OperationError> {
        block_on(self.operator.refresh_within(MOVE_PATIENCE))?;
        self.find(name).ok_or_else(|| OperationError::Refused(format!("there is no group {name}")))
    }

    /// Removes a group and its state.
    pub(super) fn remove(&self, name: &str) -> Result<(), OperationError> {
        let group = self.existing(name)?;
        self.change(GroupChange::Remove(group), MOVE_PATIENCE)?;
        // The other servers remove their replicas when they apply the change. On this server, the group must not answer
        // any request after this method has returned.
        let site = self.sites.write().remove(&group);
        site.iter().for_each(|site| site.end(RefusalReason::GroupRemoved));
        Ok(())
    }

    /// Moves a replica to another server, and waits until the group no longer needs the old one.
    pub(super) fn replace(&self, group: GroupId, old: &str, new: &str) -> Result<(), OperationError> {
        let (old, new) = (self.find_server(old)?, self.find_server(new)?);
        let members = self.ground.book.groups.read().group(group).map(|entry| entry.members.clone());
        block_on(self.operator.check_version(group, &members.unwrap_or_default(), NodeId(new)))
            .map_err(OperationError::Refused)?;
        match self.change(GroupChange::Replace { group, old, new }, MOVE_PATIENCE)? {
            GroupReply::Done => {}
            reply => return refused(self.words_of(reply)),
        }
        let is_moved = async |_: &Operator| match self.ground.book.groups.read().group(group) {
            Some(entry) if entry.replica_on(NodeId(new)).is_none() => {
                Some(refused("another operation has moved the replica elsewhere meanwhile"))
            }
            Some(entry) => entry.is_settled.then_some(Ok(())),
            None => Some(refused(self.words_of(GroupReply::NoGroup))),
        };
        block_on(self.operator.repeat_for(MOVE_PATIENCE, is_moved))
    }

    /// Transfers the group's leadership to the replica on another server, which is given by its address or its id.
    pub(super) fn transfer(&self, group: GroupId, server: &str) -> Result<(), OperationError> {
        self.transfer_to(group, NodeId(self.find_server(server)?))
    }

    /// Describes a reply of the catalogue for an operator.
    fn words_of(&self, reply: GroupReply) -> String {
        let name = |server| {
            let address = self.ground.book.address_of(NodeId(server)).unwrap_or_default();
            format!("n{server} at {address}")
        };
        match reply {
            GroupReply::NoGroup => "the group was removed".to_owned(),
            GroupReply::NoServer(server) => {
                format!(
                    "{} is not a member of the cluster, or is being removed: choose another server",
                    name(server)
                )
            }
            GroupReply::NoReplica(server) => format!("the group has no replica on {}", name(server)),
            GroupReply::HasReplica(server) => {
                format!("the group has a replica on {} already: choose another server", name(server))
            }
            GroupReply::Done | GroupReply::Is(_) | GroupReply::Full => "nothing is wrong".to_owned(),
        }
    }

    /// Stops all replicas. The leaders among them transfer their leadership first, all at the same time.
    pub(super) fn stop(&self) {
        // Do this first, so that no replica is started meanwhile.
        *self.ground.engine.write() = None;
        self.downloads.end_all();
        let sites: Vec<_> = self.sites.read().values().cloned().collect();
        sites.iter().for_each(|site| site.begin_stop());
        sites.iter().for_each(|site| site.end(RefusalReason::Stopped));
    }
}
