//! Makes one attempt of a request, on the [`local`] replica or on a [`remote`] one, and never retries it.
//!
//! The queue sees only the [`Route`] trait in [`interface`]. An attempt ends with the answer or a [`failure`]. If a
//! leader rejects what the local follower forwarded, [`forwarded_batch`] asks it why.

mod failure;
mod forwarded_batch;
mod interface;
mod local;
mod remote;

use std::{ops::Deref, sync::Arc};

use bytes::Bytes;

pub(crate) use self::{
    failure::{Failure, read_timeout_error},
    forwarded_batch::ForwardedBatch,
    interface::{
        Answer, Answers, Closure, FifoId, Mode, OnAnswers, OnReplies, ReadBatch, ReadRequest, Route,
    },
};
use self::{
    local::{LocalRoute, failure_of_closed},
    remote::RemoteRoute,
};
use super::error::CallError;
use crate::{
    connection::{Attempt, ConnectionPool, Diagnosis, GroupRef, Preference},
    replica::ReplicaSlot,
    task::InlineTask,
    util::{is_address, oneshot},
};

/// Chooses the route to a group anew for each attempt, because replicas start, stop and move.
pub(crate) struct GroupRoute {
    /// `None` if the application does not run a server.
    slot: Option<Arc<ReplicaSlot>>,
    pub(super) remote: RemoteRoute,
    /// An address that the application passed to its client, and that is not of the form `host:port`.
    invalid_address: Option<Arc<str>>,
}

enum Chosen<'a> {
    Local(LocalRoute<'a>),
    Remote(&'a RemoteRoute),
}

impl<'a> Deref for Chosen<'a> {
    type Target = dyn Route + 'a;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Local(local) => local,
            Self::Remote(remote) => *remote,
        }
    }
}

impl GroupRoute {
    pub(super) fn of_client(target: Arc<GroupRef>, pool: Arc<ConnectionPool>) -> Self {
        let invalid_address = pool.seeds().into_iter().find(|seed| !is_address(seed)).map(Arc::from);
        Self { slot: None, remote: RemoteRoute::new(target, pool), invalid_address }
    }

    pub(super) fn of_server(slot: Arc<ReplicaSlot>, pool: Arc<ConnectionPool>) -> Self {
        let target = GroupRef::new(slot.name.clone(), Some(slot.group));
        Self { slot: Some(slot), remote: RemoteRoute::new(target, pool), invalid_address: None }
    }

    /// Fails if this process does not accept requests for the group.
    fn choose(&self) -> Result<Chosen<'_>, Failure> {
        if let Some(slot) = &self.slot {
            if let Some(replica) = slot.replica() {
                return Ok(Chosen::Local(LocalRoute { replica, slot, pool: &self.remote.pool }));
            }
            if let Some(reason) = slot.ended() {
                return Err(failure_of_closed(reason));
            }
        }
        match &self.invalid_address {
            Some(address) => Err(Failure::Permanent(CallError::InvalidAddress(Arc::clone(address)))),
            None => Ok(Chosen::Remote(&self.remote)),
        }
    }
}

impl Route for GroupRoute {
    fn propose(&self, commands: Vec<Bytes>, attempt: Attempt, on_replies: OnReplies) {
        match self.choose() {
            Ok(route) => route.propose(commands, attempt, on_replies),
            Err(failure) => on_replies(Err(failure)),
        }
    }

    fn mode(&self, read: &ReadRequest) -> Mode {
        self.choose().map_or(Mode::Alone, |route| route.mode(read))
    }

    fn read(&self, batch: Arc<ReadBatch>, on_answers: OnAnswers) -> Option<Arc<InlineTask>> {
        let read = batch.first();
        // A closure cannot wait on or subscribe to a copy of the state, and an on-disk state cannot be copied.
        let needs_replica =
            read.closure.is_some() && (read.waits || read.subscriber.is_some() || read.is_on_disk);
        let failure = match self.choose() {
            Ok(Chosen::Remote(_)) if needs_replica => {
                let is_placed_here = self.slot.as_ref().is_some_and(|slot| slot.is_listed());
                if is_placed_here {
                    Failure::ReplicaNotRunning
                } else {
                    Failure::Permanent(CallError::NoLocalReplica)
                }
            }
            Ok(route) => return route.read(batch, on_answers),
            Err(failure) => failure,
        };
        on_answers(batch.fail(&failure));
        None
    }

    fn await_leader(&self, on_leader: oneshot::Sender<()>) {
        if let Ok(route) = self.choose() {
            route.await_leader(on_leader);
        }
    }

    fn missing_leader(&self) -> Option<Failure> {
        self.choose().ok()?.missing_leader()
    }

    fn diagnose_timeout(&self, preference: Preference) -> Diagnosis {
        match self.choose() {
            Ok(route) => route.diagnose_timeout(preference),
            Err(failure) => Diagnosis::of(&failure.into_error().to_string()),
        }
    }

    fn would_deadlock(&self) -> bool {
        self.choose().is_ok_and(|route| route.would_deadlock())
    }
}
