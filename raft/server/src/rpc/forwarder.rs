//! Forwards commands and reads for groups that have no replica on this server.
//!
//! A client switches to a server with a replica as soon as one responds. Only its first requests are
//! therefore forwarded, unless it cannot reach such a server, for example because of a proxy.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    connection::{Attempt, ConnectionPool, GroupRef, Preference, Router},
    env::sync::Mutex,
    group::GroupId,
    node::RejectionReason,
    protocol::{GroupRequest, PeerRequest, Response, RpcError},
};

/// Maximum number of groups whose location a server caches. The oldest groups are evicted first.
const ROUTERS_MAX: usize = 4_096;

/// Maximum number of forwarded requests in flight, including requests from connections that have since
/// closed.
const FORWARDED_MAX: usize = 16_384;

/// Forwards requests to other servers, using one router per group.
pub(crate) struct Forwarder {
    pub(crate) pool: Arc<ConnectionPool>,
    routers: Mutex<BTreeMap<GroupId, Arc<Router>>>,
    /// Counts in-flight requests: each one holds a reference.
    in_flight: Arc<()>,
}

impl Forwarder {
    pub(crate) fn new(pool: &Arc<ConnectionPool>) -> Self {
        Self { pool: Arc::clone(pool), routers: Mutex::default(), in_flight: Arc::default() }
    }

    /// Sends the request to a replica of the group, and calls `respond` with the response for the client.
    pub(crate) fn forward(
        &self,
        group: GroupId,
        request: GroupRequest,
        respond: impl FnOnce(Response) + Send + 'static,
    ) {
        if Arc::strong_count(&self.in_flight) > FORWARDED_MAX {
            return respond(Response::rejected(RejectionReason::Busy));
        }
        let mut routers = self.routers.lock();
        if routers.len() >= ROUTERS_MAX && !routers.contains_key(&group) {
            routers.pop_first();
        }
        let new = || Router::new(&self.pool, &GroupRef::new("", Some(group)), Preference::Leader);
        let router = Arc::clone(routers.entry(group).or_insert_with(new));
        drop(routers);
        let in_flight = Arc::clone(&self.in_flight);
        let on_response = move |result| {
            drop(in_flight);
            respond(match result {
                Ok(response) => response,
                Err(RpcError::Server(error)) => error.into(),
                Err(RpcError::OverLimit(reason)) => Response::rejected(reason),
                Err(RpcError::NoResponse | RpcError::Abandoned | RpcError::Undecodable(_)) => {
                    Response::Unknown
                }
                Err(RpcError::Unreachable(_) | RpcError::NoAddress | RpcError::Unavailable) => {
                    Response::NoReplica
                }
            });
        };
        router.send(PeerRequest::Forwarded { group, request }.into(), Attempt::First, Box::new(on_response));
    }
}
