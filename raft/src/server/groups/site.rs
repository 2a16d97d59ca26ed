//! One group on one server: its replica if there is one here, and otherwise the connection to the replicas on other
//! servers.

use std::{
    any::{Any, type_name},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use slog::{Logger, o};

use super::{
    GroupError,
    ground::{Ground, GroupTuning, Part},
};
use crate::{
    env::sync::{Mutex, RwLock},
    group::GroupId,
    runtime::{Completion, Handle, Node, Outcome, RefusalReason, StopReason, Ticket},
    server::{
        access::Way,
        call::ToCluster,
        group_line::{Ask, GroupLine, Target},
        machine::{Machine, Replica, ReplicaResponse},
        replica_handle::ReplicaHandle,
        surroundings::Surroundings,
        versions::propose,
    },
    sessions::{Route, SessionResponse},
    storage::OpenError,
    typed::State,
};

/// A replica that must run on this server according to the catalogue.
pub(super) struct Birth {
    pub(super) part: Part,
    /// The epoch of the group's fencing tokens.
    pub(super) epoch: u64,
    /// Whether the replica starts an election immediately, if the group is new.
    pub(super) leads_first: bool,
}

/// A group that the program on this server has started. This trait does not depend on the type of the group's state.
pub(super) trait Site: Any + Send + Sync {
    /// Starts this replica.
    fn begin(&self, birth: Birth) -> Result<(), GroupError>;

    /// Stops the replica, because the catalogue no longer lists one on this server. Returns when it has stopped.
    fn leave(&self);

    /// Stops the replica, and refuses all further requests for this reason.
    fn end(&self, reason: RefusalReason);

    /// Tells the replica to transfer its leadership and then to stop. [`end`](Self::end) waits for that.
    fn begin_stop(&self);

    /// Returns the handle of the replica, if there is one on this server.
    fn handle(&self) -> Option<Arc<dyn ReplicaHandle>>;

    /// Returns the name of the type of the group's state.
    fn state_type(&self) -> &'static str;

    /// Returns the latest version of the group's state that the program supports.
    fn known_version(&self) -> u32;
}

/// A group with a state of type `R` on one server.
pub(in crate::server) struct SiteOf<R: State> {
    pub(in crate::server) group: GroupId,
    pub(in crate::server) name: String,
    ground: Arc<Ground>,
    tuning: GroupTuning,
    /// The initial state of a replica.
    initial: Mutex<R>,
    node: Mutex<Option<Node<Machine<R>>>>,
    /// A separate handle for clients. They must not wait for the lock of `node`, which is held while a replica starts
    /// or stops.
    handle: RwLock<Option<Arc<Handle<Machine<R>>>>>,
    line: OnceLock<Arc<GroupLine>>,
    /// Why this group refuses all requests on this server. Empty while it accepts them.
    end: OnceLock<RefusalReason>,
    logger: Logger,
}

impl<R: State> SiteOf<R> {
    pub(super) fn new(
        group: GroupId,
        name: &str,
        ground: &Arc<Ground>,
        tuning: GroupTuning,
        state: R,
    ) -> Self {
        Self {
            group,
            name: name.to_owned(),
            ground: Arc::clone(ground),
            tuning,
            initial: Mutex::new(state),
            node: Mutex::default(),
            handle: RwLock::default(),
            line: OnceLock::new(),
            end: OnceLock::new(),
            logger: ground.logger.new(o!("group" => name.to_owned())),
        }
    }

    /// Returns why this group refuses all requests on this server, or `None` while it accepts them.
    pub(in crate::server) fn ended(&self) -> Option<RefusalReason> {
        self.end.get().copied()
    }

    fn stop(&self, node: &mut Option<Node<Machine<R>>>) {
        let Some(stopping) = node.take() else { return };
        if let Some(transport) = &self.ground.transport {
            transport.detach_group(self.group);
        }
        // From now on, requests of clients go to other servers.
        *self.handle.write() = None;
        drop(stopping);
    }
}

impl<R: State + Clone> Site for SiteOf<R> {
    fn begin(&self, birth: Birth) -> Result<(), GroupError> {
        let mut node = self.node.lock();
        let Birth { part, epoch, leads_first } = birth;
        if self.end.get().is_some() || node.as_ref().is_some_and(|node| node.handle().id() == part.node) {
            return Ok(());
        }
        self.stop(&mut node);
        let Some(engine) = self.ground.engine() else { return Ok(()) };
        let book = &self.ground.book;
        if let Err(error) = book.versions.begin_replica(self.group, R::VERSION) {
            return Err(GroupError::ProgramTooOld { name: self.name.clone(), error });
        }
        let machine = self.ground.machine(self.initial.lock().clone(), &part)?;
        let replica = Replica::of_group(machine, self.group, Arc::clone(book), epoch);
        let started: Result<_, GroupError> =
            self.ground.start(&engine, part, replica, self.tuning.clone(), &self.logger);
        let started = match started {
            // The catalogue on this server is outdated: this replica was already removed.
            Err(GroupError::Log(OpenError::GroupRemoved { .. })) => return Ok(()),
            started => started?,
        };
        let handle = started.handle();
        if leads_first && handle.status().core.last_index.0 == 0 {
            handle.campaign();
        }
        *self.handle.write() = Some(Arc::new(handle));
        *node = Some(started);
        Ok(())
    }

    fn leave(&self) {
        self.stop(&mut self.node.lock());
    }

    fn end(&self, reason: RefusalReason) {
        self.end.get_or_init(|| reason);
        self.stop(&mut self.node.lock());
    }

    fn begin_stop(&self) {
        self.end.get_or_init(|| RefusalReason::Stopped);
        if let Some(handle) = self.replica() {
            handle.begin_stop();
        }
    }

    fn handle(&self) -> Option<Arc<dyn ReplicaHandle>> {
        Some(self.handle.read().clone()? as _)
    }

    fn state_type(&self) -> &'static str {
        type_name::<R>()
    }

    fn known_version(&self) -> u32 {
        R::VERSION
    }
}

impl<R: State> Way<R> for SiteOf<R> {
    fn replica(&self) -> Option<Handle<Machine<R>>> {
        self.handle.read().as_deref().cloned()
    }

    fn line(&self) -> Option<Arc<dyn Ask>> {
        if self.handle.read().is_some() || self.end.get().is_some() {
            return None;
        }
        let connect = || {
            let own = self.ground.server;
            let others = self.ground.book.addresses().into_iter().filter(|(server, _)| *server != own);
            let addresses = others.map(|(_, address)| address).filter(|address| !address.is_empty());
            let lines = Arc::clone(&self.ground.lines);
            GroupLine::new(lines, addresses.collect(), Target::Group(self.group))
        };
        Some(Arc::clone(self.line.get_or_init(connect)) as _)
    }

    fn surroundings(&self) -> &Arc<dyn Surroundings> {
        &self.ground.surroundings
    }
}

impl<R: State> Route<ReplicaResponse<R::Reply>> for SiteOf<R> {
    fn propose(&self, command: Bytes) -> Ticket<SessionResponse<ReplicaResponse<R::Reply>>> {
        if let Some(handle) = self.replica() {
            return propose(&handle, &self.ground.book, self.group, command);
        }
        if let Some(line) = self.line() {
            return ToCluster { line, seen: Arc::default() }.propose(command);
        }
        let (completion, ticket) = Completion::ticket();
        completion.complete(Outcome::refused(self.ended().unwrap_or(RefusalReason::NoLeader), None));
        ticket
    }

    fn is_retryable(&self, reason: RefusalReason) -> bool {
        if reason != RefusalReason::Stopped {
            return reason.is_retryable();
        }
        // If the replica was moved to another server, it has stopped here, but the group continues there.
        let has_left = match self.replica().and_then(|handle| handle.stop_reason()) {
            None | Some(StopReason::Requested) => true,
            Some(_) => false,
        };
        has_left && self.end.get().is_none()
    }
}
