//! The inboxes to which received messages are delivered, one for each group on this server.

use std::{collections::BTreeMap, sync::Arc};

use crate::{consensus::NodeId, env::sync::RwLock, group::GroupId};
use quorate_node::transport::Inbox;

/// The inboxes of a server's groups.
#[derive(Default)]
pub(crate) struct Inboxes {
    attached: RwLock<BTreeMap<GroupId, Attached>>,
}

struct Attached {
    /// The replica to which the inbox belongs. Messages for other replicas of the group are dropped.
    replica: NodeId,
    inbox: Arc<dyn Inbox>,
}

impl Inboxes {
    pub(crate) fn attach(&self, group: GroupId, replica: NodeId, inbox: Arc<dyn Inbox>) {
        let before = self.attached.write().insert(group, Attached { replica, inbox });
        // Drop the old inbox after releasing the lock. It may hold the last reference to this transport, and
        // dropping it then stops the transport.
        drop(before);
    }

    pub(crate) fn detach(&self, group: GroupId) {
        let before = self.attached.write().remove(&group);
        drop(before);
    }

    pub(crate) fn clear(&self) {
        let before = std::mem::take(&mut *self.attached.write());
        drop(before);
    }

    /// Returns the inbox of a group's replica, if it is on this server. The lock is released before the inbox
    /// is used, because the inbox may hold the last reference to this transport.
    pub(crate) fn of_replica(&self, group: GroupId, replica: NodeId) -> Option<Arc<dyn Inbox>> {
        let attached = self.attached.read();
        attached.get(&group).filter(|own| own.replica == replica).map(|own| Arc::clone(&own.inbox))
    }

    /// Returns the inboxes of all groups, starting with group 0.
    pub(crate) fn all(&self) -> Vec<Arc<dyn Inbox>> {
        self.attached.read().values().map(|own| Arc::clone(&own.inbox)).collect()
    }

    /// Returns the inbox of the group's local replica, regardless of its ID.
    pub(crate) fn of(&self, group: GroupId) -> Option<Arc<dyn Inbox>> {
        self.attached.read().get(&group).map(|own| Arc::clone(&own.inbox))
    }
}
