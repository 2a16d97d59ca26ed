//! Forwards the commands and reads that a server receives for a group of which it has no replica.
//!
//! A client switches to a server with a replica as soon as one has responded to it. So only its first requests are
//! forwarded, unless it cannot reach such a server, for example because it is behind a proxy.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    pool::ConnectionPool,
    router::{Preference, Router},
    target::Target,
};
use crate::{
    env::sync::Mutex,
    group::GroupId,
    protocol::{GroupRequest, Reason, Request, Response},
    runtime::{Outcome, RefusalReason},
};

/// The maximum number of groups for which a server remembers where they run. It forgets the oldest groups first.
const ROUTERS_MAX: usize = 4_096;

/// The routers with which a server forwards requests.
pub(crate) struct Forwarder {
    pool: Arc<ConnectionPool>,
    routers: Mutex<BTreeMap<GroupId, Arc<Router>>>,
}

impl Forwarder {
    pub(crate) fn new(pool: &Arc<ConnectionPool>) -> Self {
        Self { pool: Arc::clone(pool), routers: Mutex::default() }
    }

    /// Returns a future that sends the request to a replica of the group, and returns its response.
    pub(crate) fn forward(
        &self,
        group: GroupId,
        request: GroupRequest,
    ) -> impl Future<Output = Response> + use<> {
        let mut routers = self.routers.lock();
        if routers.len() >= ROUTERS_MAX && !routers.contains_key(&group) {
            routers.pop_first();
        }
        let new = || Router::new(&self.pool, &Target::new("", Some(group)), Preference::Leader);
        let router = Arc::clone(routers.entry(group).or_insert_with(new));
        async move {
            match router.send(&Request::Forwarded { group, request }).await {
                Outcome::Applied(response) => response,
                Outcome::NotAccepted(refusal) => Response::refused(match refusal.reason {
                    RefusalReason::Busy
                    | RefusalReason::TooLarge { .. }
                    | RefusalReason::StateMachineFailed { .. } => refusal.reason.into(),
                    _ => Reason::NoReplica,
                }),
                Outcome::Unknown(_) => Response::Unknown,
            }
        }
    }
}
