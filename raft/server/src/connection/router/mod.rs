//! Chooses the server that receives a client's requests for a group.
//!
//! Any replica can forward commands, but the leader responds fastest, so the client switches to the leader as
//! soon as it hears from it directly. A server without a replica forwards requests too, and is used only until a
//! server with a replica responds. All routers share one connection [pool](super::pool) and the addresses they
//! discover.
//!
//! A router passes a request on to the next server only if the last one definitely did not execute it. Otherwise it
//! fails the attempt, and its caller decides whether to retry.
//!
//! | file | job |
//! |---|---|
//! | this one | executes each [`Action`] without the lock, because a connection may invoke a callback synchronously |
//! | [`group_ref`] | resolves the group's name |
//! | [`state`] | makes all decisions under the lock, one [`update`](Router::update) for each event |
//! | [`probe`] | asks a server who leads |
//! | [`failover`] | decides from the response whether to switch servers |
//! | [`last_errors`] | explains why no server has served a request |

pub(super) mod failover;
pub(super) mod group_ref;
pub(super) mod last_errors;
mod probe;
mod state;

use std::{mem, sync::Arc};

use self::{
    failover::Preference,
    group_ref::GroupRef,
    last_errors::Diagnosis,
    state::{Action, RoutedRequest, RouterState},
};
use super::{
    pool::{Attempt, ConnectionPool},
    stream::{OnResponse, RpcResult},
};
use crate::{
    env::sync::Mutex,
    group::GroupId,
    protocol::{PONG_INTERVAL, Request, Rpc, RpcError, rpc},
    task::sleep,
    util::oneshot,
};

/// Sends the requests for one group to other servers.
pub(crate) struct Router {
    target: Arc<GroupRef>,
    state: Mutex<RouterState>,
}

impl Router {
    pub(crate) fn new(pool: &Arc<ConnectionPool>, to: &Arc<GroupRef>, preference: Preference) -> Arc<Self> {
        let state = Mutex::new(RouterState::new(pool, to, preference));
        Arc::new(Self { target: Arc::clone(to), state })
    }

    /// Sends an arbitrary request to one of the group's servers. Does not block.
    pub(crate) fn send(self: &Arc<Self>, request: Request, attempt: Attempt, on_response: OnResponse) {
        let routed = RoutedRequest { request, attempt, on_response, tried: Vec::new() };
        self.update(|state| state.send(routed));
    }

    /// Sends a request to the group, resolving the group ID first if necessary. Does not block.
    pub(crate) fn send_to_group<R: Rpc>(
        self: &Arc<Self>,
        request: impl FnOnce(GroupId) -> R + Send + 'static,
        attempt: Attempt,
        on_reply: impl FnOnce(Result<R::Reply, RpcError>) + Send + 'static,
    ) {
        let Some(group) = self.target.id() else {
            let router = Arc::clone(self);
            return self.look_up(attempt, move |result| match result {
                Ok(()) => router.send_to_group(request, attempt, on_reply),
                Err(error) => on_reply(Err(error)),
            });
        };
        let target = Arc::clone(&self.target);
        let on_response = move |result: RpcResult| on_reply(target.check(group, result.and_then(R::decode)));
        self.send(request(group).into(), attempt, Box::new(on_response));
    }

    /// Resolves the group's name.
    fn look_up(
        self: &Arc<Self>,
        attempt: Attempt,
        on_done: impl FnOnce(Result<(), RpcError>) + Send + 'static,
    ) {
        let router = Arc::clone(self);
        let on_response = move |result: RpcResult| match result.and_then(rpc::FindGroup::decode) {
            Ok(group) => {
                router.target.suggest(group);
                router.update(|state| state.schedule.probe_now());
                on_done(Ok(()));
            }
            // Only the lookup was sent, not the request itself, so do not report an unknown outcome.
            Err(RpcError::NoResponse | RpcError::Abandoned) => on_done(Err(RpcError::Unavailable)),
            Err(error) => on_done(Err(error)),
        };
        self.send(rpc::FindGroup(self.target.name.clone(), false).into(), attempt, Box::new(on_response));
    }

    /// Signals `on_leader` once a server responds as the leader and the router has switched to
    /// it. Also signals it once all servers have responded, because the leader may be unreachable
    /// from this client.
    pub(crate) fn await_leader(self: &Arc<Self>, on_leader: oneshot::Sender<()>) {
        self.update(|state| state.await_leader(on_leader));
    }

    /// Explains why a request has just failed.
    pub(crate) fn diagnose(&self) -> Diagnosis {
        let state = self.state.lock();
        state.diagnose(&state.errors)
    }

    /// Explains why a request has not completed in time. This visits all in-flight requests.
    pub(crate) fn diagnose_timeout(&self) -> Diagnosis {
        let state = self.state.lock();
        state.diagnose(&state.current_errors())
    }

    /// Applies `event` to the state, and then executes the resulting actions in order.
    fn update(self: &Arc<Self>, event: impl FnOnce(&mut RouterState)) {
        let mut state = self.state.lock();
        event(&mut state);
        let actions = mem::take(&mut state.actions);
        drop(state);
        for action in actions {
            self.execute(action);
        }
    }

    fn execute(self: &Arc<Self>, action: Action) {
        match action {
            Action::Send(sent, request, attempt) => {
                let router = Arc::clone(self);
                let connection = Arc::clone(&sent.connection);
                let id = sent.id;
                let on_outcome = move |outcome| router.update(|state| state.on_outcome(&sent, outcome));
                connection.send_with(id, &request, attempt, Box::new(on_outcome));
            }
            Action::Probe(probe, attempt) => {
                let router = Arc::clone(self);
                let connection = Arc::clone(&probe.connection);
                let request = probe.request();
                let on_outcome = move |outcome: RpcResult| {
                    router.update(|state| state.on_probe(&probe, outcome.and_then(rpc::GetTopology::decode)));
                };
                connection.send_with(connection.next_id(), &request, attempt, Box::new(on_outcome));
            }
            Action::StartStallTimer => {
                let router = Arc::downgrade(self);
                sleep(PONG_INTERVAL).on_done(move || {
                    if let Some(router) = router.upgrade() {
                        router.update(RouterState::on_stall_timer);
                    }
                });
            }
            Action::Complete(on_response, outcome) => on_response(outcome),
            Action::Abandon(request) => {
                request.connection.cancel(request.id);
                (request.routed.on_response)(Err(RpcError::Abandoned));
            }
            Action::WakeLeaderWaiter(waiter) => waiter.send(()),
        }
    }
}
