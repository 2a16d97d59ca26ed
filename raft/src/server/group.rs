//! Groups: further replicated states of a server, each with its own Raft group.

use std::{borrow::Borrow, fmt, sync::Arc, time::Duration};

use super::{
    access::{Access, Way as _},
    call::Call,
    groups::{GroupError, GroupTuning, Groups, SiteOf},
    operation::Operation,
    waiting::Waiting,
};
use crate::{
    env::thread,
    group::GroupId,
    runtime::{
        Consistency, NodeStatus,
        leadership::{LeadershipChange, LeadershipChanges},
    },
    typed::{CallError, Reading, State},
};

/// The interval at which [`GroupLeadership`] checks whether the group has a replica on this server again.
const LOOK: Duration = Duration::from_millis(100);

/// Configures and starts groups on this server. [`Server::group`](super::Server::group) returns one.
#[must_use = "call `start` to run the group"]
pub struct GroupBuilder {
    groups: Arc<Groups>,
    names: Vec<String>,
    on: Vec<String>,
    timeout: Duration,
    tuning: GroupTuning,
}

impl GroupBuilder {
    pub(super) fn new(groups: &Arc<Groups>, name: String) -> Self {
        let (groups, tuning) = (Arc::clone(groups), groups.ground.tuning.of_many());
        Self { groups, names: vec![name], on: Vec::new(), timeout: Duration::MAX, tuning }
    }

    /// Adds more groups, which [`start_all`](Self::start_all) starts together with the first one. Creating a thousand
    /// groups at once takes no longer than creating one.
    ///
    /// ```no_run
    /// # use quorate::{Replicated, Server, server::GroupError};
    /// # fn example<R: Replicated + Default>(server: &Server<()>) -> Result<(), GroupError> {
    /// let shards = server.group("shard-0").and((1..1000).map(|shard| format!("shard-{shard}")));
    /// let shards = shards.start_all(|_name| R::default())?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn and<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.names.extend(names.into_iter().map(Into::into));
        self
    }

    /// Sets the servers on which the group has its replicas. They are given by their addresses or their ids (`n3`).
    ///
    /// Without this, a group has a replica on each server if the cluster has up to three servers, three replicas if it
    /// has four, and five replicas if it has five servers or more. The servers with the fewest replicas are chosen
    /// first. The choice is adapted when servers join or leave the cluster.
    ///
    /// This has an effect only when the group is created.
    pub fn on<A: Into<String>>(mut self, servers: impl IntoIterator<Item = A>) -> Self {
        self.on = servers.into_iter().map(Into::into).collect();
        self
    }

    /// Sets how long [`start`](Self::start) waits until the servers have agreed that the group exists. By default it
    /// waits without a limit.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Changes the settings of the group's replica on this server. See [`GroupTuning`] for the defaults.
    pub fn tune(mut self, change: impl FnOnce(&mut GroupTuning)) -> Self {
        change(&mut self.tuning);
        self
    }

    /// Starts the group. `state` is the initial state, which must be the same on all servers. If no server has created
    /// the group yet, this creates it. Otherwise the group continues with the state that it has.
    ///
    /// **Call this on every server of the cluster**, including those that have no replica of the group. Replicas can
    /// move to other servers, and a server runs a replica only if its program has started the group.
    ///
    /// If this program has already started the group, this returns the same group, and `state` has no effect.
    ///
    /// If the state panics while it applies a command, the group stops on all servers that apply the command. Other
    /// groups continue. [`Group::status`] tells the reason. Fix the state, and restart the programs.
    /// ([`skip_command`](super::ServerBuilder::skip_command) works only for the server's own state.)
    ///
    /// # Errors
    /// [`GroupError`], whose message says what to do.
    pub fn start<R: State + Clone>(self, state: R) -> Result<Group<R>, GroupError> {
        self.start_all(move |_| state.clone())?.into_iter().next().ok_or(GroupError::NoName)
    }

    /// Like [`start`](Self::start), for all [names](Self::and). `state` returns the initial state of the group with the
    /// given name.
    ///
    /// # Errors
    /// The same as [`start`](Self::start). Some of the groups may have been started in this case. It is safe to start
    /// them again.
    pub fn start_all<R: State + Clone>(
        self,
        mut state: impl FnMut(&str) -> R,
    ) -> Result<Vec<Group<R>>, GroupError> {
        let groups = self.groups.find_or_create(&self.names, &self.on, self.timeout)?;
        let open = |(name, group): (&String, GroupId)| {
            let site = self.groups.open(group, name, self.tuning.clone(), state(name))?;
            let (access, groups) = (Access::new(Arc::clone(&site) as _), Arc::clone(&self.groups));
            Ok(Group { access, site, groups })
        };
        self.names.iter().zip(groups).map(open).collect()
    }
}

/// A replicated state besides the server's own: see [`Server::group`](super::Server::group).
///
/// You can use a group on every server. If this server has a replica of the group, that replica answers. Otherwise the
/// requests go to other servers, like those of a [`Client`](super::Client). Clones refer to the same group. Dropping
/// them does not stop the group: it runs until its server stops, or until it is [removed](super::Server::remove_group).
pub struct Group<R: State> {
    access: Access<R>,
    site: Arc<SiteOf<R>>,
    groups: Arc<Groups>,
}

impl<R: State> Group<R> {
    /// Returns the name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.site.name
    }

    /// Returns the id of the group. If a group is removed and then created again with the same name, it gets a new id.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.site.group
    }

    /// Sets the timeout of [`call`](Self::call), [`read`](Self::read) and similar methods. Default: 10 seconds.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { access: self.access.with_timeout(timeout), ..self }
    }

    /// Sets how long the group remembers the keys of [`call_once`](Self::call_once). Default: one day.
    #[must_use]
    pub fn with_key_lifetime(self, lifetime: Duration) -> Self {
        Self { access: self.access.with_key_lifetime(lifetime), ..self }
    }

    /// Proposes a command, waits until the group has applied it, and returns the reply. The command takes effect
    /// exactly once: see [`Server::call`](super::Server::call).
    ///
    /// # Errors
    /// [`CallError`] says whether the command may have taken effect.
    pub fn call(&self, command: impl Borrow<R::Command>) -> Result<R::Reply, CallError> {
        self.access.call(command.borrow())
    }

    /// Like [`call`](Self::call), but the command takes effect only once for each `key` that you choose: see
    /// [`Server::call_once`](super::Server::call_once). Each group has its own keys.
    ///
    /// # Errors
    /// The same as [`call`](Self::call).
    pub fn call_once(
        &self,
        key: impl AsRef<[u8]>,
        command: impl Borrow<R::Command>,
    ) -> Result<R::Reply, CallError> {
        self.access.call_once(key.as_ref(), command.borrow())
    }

    /// Sets how many keys of [`call_once`](Self::call_once) the group remembers at most: see
    /// [`Server::set_key_budget`](super::Server::set_key_budget).
    ///
    /// # Errors
    /// The same as [`call`](Self::call). It is safe to call this again.
    pub fn set_key_budget(&self, keys: u64) -> Result<(), CallError> {
        self.access.set_key_budget(keys)
    }

    /// Proposes a command without waiting for the reply. A thread can wait for the returned [`Call`], or a task can
    /// await it as a future.
    ///
    /// # Errors
    /// [`CallError::Encoding`] if the command's type cannot be encoded.
    pub fn propose(&self, command: impl Borrow<R::Command>) -> Result<Call<R>, CallError> {
        self.access.propose(command.borrow())
    }

    /// Passes the state to `look`, and returns its result. The read is linearizable: see
    /// [`Server::read`](super::Server::read).
    ///
    /// If this server has no replica of the group, another server **sends the whole state** for each read.
    /// [`look`](Self::look) sends only the reply.
    ///
    /// # Errors
    /// [`CallError`] if no leader has confirmed within the timeout that the state is current.
    pub fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&R::View) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.read_at(Consistency::Linearizable, look)
    }

    /// Like [`read`](Self::read), but `consistency` determines how current the state must be. If this server has no
    /// replica, the read is always linearizable.
    ///
    /// # Errors
    /// The same as [`read`](Self::read).
    pub fn read_at<T: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&R::View) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.access.read_at(consistency, look)
    }

    /// Like [`read`](Self::read), but does not wait. A thread can wait for the result, or a task can await it as a
    /// future.
    pub fn query<T: Send + 'static>(&self, look: impl FnOnce(&R::View) -> T + Send + 'static) -> Reading<T> {
        self.access.query(look)
    }

    /// Waits until `look` returns `Some` for the state, and returns the value: see
    /// [`Server::read_when`](super::Server::read_when).
    ///
    /// If this server has no replica of the group, another server **sends the whole state** five times a second.
    /// [`look_when_changed`](Self::look_when_changed) sends only the reply, and only when it has changed.
    ///
    /// # Errors
    /// [`CallError::NotYet`] if `look` has returned `None` until the timeout: in that case, call this again. Otherwise
    /// the same as [`read`](Self::read).
    pub fn read_when<T: Send + 'static>(
        &self,
        look: impl Fn(&R::View) -> Option<T> + Send + Sync + 'static,
    ) -> Result<T, CallError> {
        self.access.read_when(look)
    }

    /// Like [`read_when`](Self::read_when), but does not wait. A thread can wait for the result, or a task can await it
    /// as a future.
    pub fn query_when<T: Send + 'static>(
        &self,
        look: impl Fn(&R::View) -> Option<T> + Send + Sync + 'static,
    ) -> Waiting<T> {
        self.access.query_when(look)
    }

    /// Sends a [read-only command](crate::Replicated::look) to a replica, and returns the reply. This is linearizable,
    /// and as cheap on a server without a replica as on the others.
    ///
    /// # Errors
    /// [`CallError`], which is [`NotReadOnly`](CallError::NotReadOnly) if the command would change the state.
    pub fn look(&self, command: impl Borrow<R::Command>) -> Result<R::Reply, CallError> {
        self.access.look(command)
    }

    /// Like [`look`](Self::look), but waits until the reply differs from `seen`: see
    /// [`Client::look_when_changed`](super::Client::look_when_changed).
    ///
    /// # Errors
    /// [`CallError::NotYet`] if the reply has not changed until the timeout: in that case, call this again. Otherwise
    /// the same as [`look`](Self::look).
    pub fn look_when_changed(
        &self,
        command: impl Borrow<R::Command>,
        seen: &R::Reply,
    ) -> Result<R::Reply, CallError> {
        self.access.look_when_changed(command.borrow(), seen)
    }

    /// Returns an iterator that tells when the replica on this server becomes the group's leader, and when it steps
    /// down: see [`Server::leadership`](super::Server::leadership).
    ///
    /// Each group has its own leader and its own fencing tokens. While this server has no replica of the group, the
    /// iterator waits until it has one again.
    #[must_use]
    pub fn leadership(&self) -> GroupLeadership {
        let site = Arc::clone(&self.site);
        let next = move || loop {
            if site.ended().is_some() {
                return None;
            }
            let handle = site.replica().filter(|handle| handle.stop_reason().is_none());
            if let Some(handle) = handle {
                return Some(handle.leadership());
            }
            thread::sleep(LOOK);
        };
        GroupLeadership { changes: None, next: Box::new(next) }
    }

    /// Begins a new [epoch](crate::FencingToken::epoch) of the group's fencing tokens: see
    /// [`Server::begin_epoch`](super::Server::begin_epoch).
    ///
    /// # Errors
    /// [`CallError`], which tells whether it is possible that the epoch has begun. It is safe to begin another one.
    pub fn begin_epoch(&self, at_least: u64) -> Result<u64, CallError> {
        self.access.begin_epoch(at_least)
    }

    /// Returns the [version](crate::Replicated::VERSION) of the group's state that is active, as far as this server
    /// knows. It is 1 if the server has no replica.
    #[must_use]
    pub fn state_version(&self) -> u32 {
        self.groups.ground.book.versions.in_force(self.id())
    }

    /// Returns the latest status of the replica on this server: see [`NodeStatus`]. `None` if this server has no
    /// replica.
    #[must_use]
    pub fn status(&self) -> Option<NodeStatus> {
        Some(self.site.replica()?.status())
    }

    /// Transfers the group's leadership to the replica on another server. `server` is the address of that server or its
    /// id (`n3`).
    pub fn transfer(&self, server: impl Into<String>) -> Operation {
        let (groups, group, server) = (Arc::clone(&self.groups), self.id(), server.into());
        Operation::begin(move || groups.transfer(group, &server))
    }

    /// Moves a replica from the server `old` to the server `new`. Both are given by their addresses or their ids
    /// (`n3`).
    ///
    /// The group continues to work meanwhile. When the operation has finished, the new server has a complete copy, and
    /// the group no longer needs the old one.
    pub fn replace(&self, old: impl Into<String>, new: impl Into<String>) -> Operation {
        let (groups, group, old, new) = (Arc::clone(&self.groups), self.id(), old.into(), new.into());
        Operation::begin(move || groups.replace(group, &old, &new))
    }
}

impl<R: State> Clone for Group<R> {
    fn clone(&self) -> Self {
        let (site, groups) = (Arc::clone(&self.site), Arc::clone(&self.groups));
        Self { access: self.access.clone(), site, groups }
    }
}

impl<R: State> fmt::Debug for Group<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group").field("id", &self.id()).field("name", &self.name()).finish_non_exhaustive()
    }
}

/// An iterator that tells when this server leads a group, returned by [`Group::leadership`]. It is like
/// [`LeadershipChanges`], but continues if the group's replica leaves this server and comes back.
///
/// [`next`](Iterator::next) returns `None` when the server has stopped, or the group was removed.
pub struct GroupLeadership {
    /// The changes of the current replica on this server.
    changes: Option<LeadershipChanges>,
    /// Waits until this server has a replica, and returns its changes.
    next: Box<dyn FnMut() -> Option<LeadershipChanges> + Send>,
}

impl Iterator for GroupLeadership {
    type Item = LeadershipChange;

    fn next(&mut self) -> Option<LeadershipChange> {
        loop {
            let changes = match &mut self.changes {
                Some(changes) => changes,
                None => self.changes.insert((self.next)()?),
            };
            if let Some(change) = changes.next() {
                return Some(change);
            }
            self.changes = None;
        }
    }
}

impl fmt::Debug for GroupLeadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupLeadership").finish_non_exhaustive()
    }
}
