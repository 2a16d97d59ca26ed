//! Skips a call at which all replicas of a group have failed, and resumes the methods that a skip has suspended.
//! [`failure`](crate::replica::failure) explains the protocol, and why it is safe.

use std::{cmp::Ordering, sync::Arc, time::Duration};

use crate::{
    client::{Obstacle, OperationError, refused},
    cluster::{Cluster, PROBE_TIMEOUT, RESPONSE_TIMEOUT},
    consensus::{NodeId, StateRole},
    env::Instant,
    group::{GroupId, server_of},
    metadata::{Call, Method, Skip, SystemCommand},
    protocol::{Batch, GroupRequest, Reason, Request, Response},
    replica::Replica,
    runtime::{Failure, NodeStatus},
    sessions::SessionCommand,
    task::{any, block_on, timeout},
};

/// A skip fails if a replica does not answer, or does not catch up, for this time. It may have been starting.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an operation waits for a leader of the group, and for its responses.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// Ends the promises of a skip when it is dropped, by adding an entry without any effect in place of the decision.
struct Promises(Option<Arc<Replica>>);

impl Drop for Promises {
    fn drop(&mut self) {
        // If this is refused, the next timestamp or the next leader ends them.
        drop(self.0.take().map(|replica| replica.node.propose(SessionCommand::PassTime.encode())));
    }
}

impl Cluster {
    /// Has the group's leader skip the failed call at `index`. The servers in `without` need not promise.
    pub(super) fn skip(
        &self,
        group: GroupId,
        index: u64,
        without: &[u64],
        obstacle: &Obstacle,
    ) -> Result<(), OperationError> {
        let (mut waits_since, mut is_in_doubt, mut last_reason) = (None, false, String::new());
        self.retry(LEADER_TIMEOUT, |_| {
            let Some(leader) = self.find_leader(group, obstacle) else {
                return self.check_exists(group).err().map(Err);
            };
            let response = if leader == self.context.server {
                Some(block_on(self.decide_skip(self.replica(group)?, index, without.to_vec())))
            } else {
                let request = GroupRequest::Skip { index, without: without.to_vec() }.to(group);
                block_on(self.call(leader, &request, 2 * RESPONSE_TIMEOUT))
            };
            match response {
                Some(Response::Done) => return Some(Ok(())),
                Some(Response::Failed(reason)) => return Some(refused(reason)),
                Some(Response::InProgress(reason)) => {
                    // A reason that comes only once, such as an entry that is being committed, would hide the real one.
                    let is_lasting = std::mem::replace(&mut last_reason, reason.clone()) == reason;
                    let waited = waits_since.get_or_insert_with(Instant::now).elapsed();
                    if waited >= if is_lasting { PROMISE_TIMEOUT } else { 2 * PROMISE_TIMEOUT } {
                        // The decision of an earlier attempt may still be committed.
                        return Some(if is_in_doubt {
                            Err(OperationError::Aborted)
                        } else {
                            refused(reason)
                        });
                    }
                    obstacle.set(reason);
                }
                Some(Response::Refused { .. }) => {}
                _ => is_in_doubt = true,
            }
            None
        })
    }

    /// Has the library call `advance_time` and `begin_version` of the group's state again.
    pub(super) fn resume(&self, group: GroupId, obstacle: &Obstacle) -> Result<(), OperationError> {
        let command = SystemCommand::Resume.encode_plain();
        self.retry(LEADER_TIMEOUT, |_| {
            let Some(leader) = self.find_leader(group, obstacle) else {
                return self.check_exists(group).err().map(Err);
            };
            let response = if leader == self.context.server {
                let outcome =
                    block_on(timeout(RESPONSE_TIMEOUT, self.replica(group)?.propose(vec![command.clone()])))?;
                self.response_of(outcome, Response::Applied)
            } else {
                block_on(self.call(
                    leader,
                    &GroupRequest::Propose(Batch(vec![command.clone()])).to(group),
                    RESPONSE_TIMEOUT,
                ))?
            };
            match response {
                Response::Applied(_) => Some(Ok(())),
                Response::Refused { reason: Reason::StateMachineFailed { index }, .. } => {
                    Some(refused(format!("the state machine has failed at index {index}: handle that first")))
                }
                _ => None,
            }
        })
    }

    fn check_exists(&self, group: GroupId) -> Result<(), OperationError> {
        self.desired_members(group).map_or_else(|| refused("the group was removed"), |_| Ok(()))
    }

    /// Returns the server that leads the group, as far as that server knows.
    fn find_leader(&self, group: GroupId, obstacle: &Obstacle) -> Option<NodeId> {
        if self.replica(group).is_some_and(|replica| replica.leads()) {
            return Some(self.context.server);
        }
        let (request, mut leader) = (&GroupRequest::Routing.to(group), None);
        let ask = |server| async move { (server, self.call(server, request, PROBE_TIMEOUT).await) };
        let others =
            self.context.metadata.addresses().into_keys().filter(|node| *node != self.context.server);
        block_on(any(others.map(ask), |(server, response)| {
            let leads = matches!(response, Some(Response::Routing(routing)) if routing.leads);
            leader = leader.or(leads.then_some(server));
            leader.is_some()
        }));
        if leader.is_none() {
            obstacle.set("the group has no leader: a majority of its replicas must be running");
        }
        leader
    }

    /// Makes one attempt to skip the call at `index`, on the leader of the group. Responds with `Done`, with `Failed` if the
    /// call must not be skipped, or with `InProgress` if a later attempt may succeed.
    pub(crate) async fn decide_skip(&self, replica: Arc<Replica>, index: u64, without: Vec<u64>) -> Response {
        let (group, status) = (replica.group, replica.node.status());
        let (core, decided) = (&status.core, || self.context.failures.skips.of(group).decided);
        if core.role != StateRole::Leader || status.stopped.is_some() {
            return Response::refused(Reason::NotLeader);
        }
        if status.failure.as_ref().map(|failure| failure.index) != replica.failed_at() {
            // The status is a tick old, and the caller may have learned of the failure from a refusal.
            return Response::InProgress(
                "the replica has failed or continued just now: try again".to_owned(),
            );
        }
        let failed = status.failure.as_deref().and_then(failed_call).filter(|call| call.index == index);
        // A timer is called before the command of its entry, which may fail too, or may have been applied since then.
        let is_done = |call: &Call| {
            failed
                .map_or(matches!(call.method, Method::Apply | Method::BeginVersion), |failed| failed == *call)
        };
        match decided().into_iter().filter(|call| call.index == index).max_by_key(is_done) {
            Some(call) if is_done(&call) => return Response::Done,
            Some(call) if failed.is_none() && core.applied.0 >= index => {
                return Response::Failed(format!(
                    "{call} is already skipped, and the leader has applied the rest of that entry"
                ));
            }
            _ => {}
        }
        if index > core.last_index.0 {
            return Response::Failed(format!(
                "the log ends at index {}: check the index and the group",
                core.last_index
            ));
        }
        // Without a failure at that index, the leader's own vote is a refusal, whatever the method is.
        let call = failed.unwrap_or(Call { index, method: Method::Apply });
        let skip = Skip { call, at: core.last_index.next().0 };
        // This also shows that the membership in this status is that at the end of the log.
        if let Some(objection) = objection(self.context.server, &status, skip) {
            return objection;
        }
        let members: Vec<_> = core.membership.members().map(server_of).collect();
        // Ask first without a promise, so that a skip that is not possible leaves nothing behind.
        if let Some(objection) = self.collect_votes(group, skip, false, &members, &without).await {
            return objection;
        }
        let mut promises = Promises(Some(Arc::clone(&replica)));
        if let Some(objection) = self.collect_votes(group, skip, true, &members, &without).await {
            return objection;
        }
        let decision =
            replica.node.propose_in_term(core.hard_state.term, SystemCommand::Skip(skip).encode_plain());
        let Some(outcome) = timeout(RESPONSE_TIMEOUT, decision).await else { return Response::Unknown };
        self.response_of(outcome, |_| {
            promises.0 = None;
            if decided().contains(&call) {
                Response::Done
            } else {
                Response::InProgress("another entry was added to the log first: try again".to_owned())
            }
        })
    }

    /// Asks these servers for their votes. Returns the strongest objection, if there is one that counts.
    async fn collect_votes(
        &self,
        group: GroupId,
        skip: Skip,
        promises: bool,
        servers: &[NodeId],
        without: &[u64],
    ) -> Option<Response> {
        // The leader cannot be overridden. So at least one replica has a state from which the others can be rebuilt.
        let own = self.vote_on_skip(group, skip, promises);
        if own != Response::Done {
            return Some(own);
        }
        let request = &Request::VoteOnSkip { group, skip, promises };
        let ask = |server: NodeId| async move { (server, self.call(server, request, PROBE_TIMEOUT).await) };
        let mut objection = None;
        any(servers.iter().copied().filter(|server| *server != self.context.server).map(ask), |(server, vote)| {
            let reason = match vote {
                Some(Response::Done) => return false,
                Some(refusal @ Response::Failed(_)) => {
                    objection = Some(refusal);
                    return true;
                }
                _ if without.contains(&server.0) => return false,
                Some(Response::InProgress(reason)) => reason,
                _ => format!("{server} does not answer"),
            };
            objection.get_or_insert(Response::InProgress(format!(
                "{reason}, so it cannot promise that it has not applied index {}. Try again when it has failed there too. Or \
                 go on with `--without {server}`: if it has applied the command, its state is rebuilt, and what it has told \
                 clients since then is void",
                skip.call.index
            )));
            false
        })
        .await;
        objection
    }

    /// Says whether this server's replica has failed at the call that `skip` names, and has seen the whole log. If so, and if
    /// it `promises`, it durably promises to await the decision. Responds like [`decide_skip`](Self::decide_skip).
    pub(crate) fn vote_on_skip(&self, group: GroupId, skip: Skip, promises: bool) -> Response {
        let server = self.context.server;
        let Some(replica) = self.running_replica(group) else {
            return Response::InProgress(format!("{server} runs no replica of the group"));
        };
        if let Some(objection) = objection(server, &replica.node.status(), skip) {
            return objection;
        }
        if self.context.failures.applying.applied_before(group) >= skip.call.index {
            return Response::Failed(format!(
                "{server} has applied index {} before it was restarted, so it cannot be skipped: go back to the earlier program",
                skip.call.index
            ));
        }
        match promises.then(|| self.context.failures.skips.promise(group, skip)) {
            None | Some(Ok(true)) => Response::Done,
            Some(Ok(false)) => Response::InProgress(format!("{server} awaits another decision")),
            Some(Err(error)) => {
                Response::InProgress(format!("{server} cannot write to its directory ({error})"))
            }
        }
    }
}

/// Returns why the replica with this status cannot promise to await `skip`, if it cannot.
fn objection(server: NodeId, status: &NodeStatus, skip: Skip) -> Option<Response> {
    let (index, seen) = (skip.call.index, status.core.applied.0);
    let has_applied = |advice: &str| {
        Some(Response::Failed(format!(
            "{server} has applied index {index}, so it cannot be skipped: {advice}"
        )))
    };
    let waits = |reason: String| Some(Response::InProgress(format!("{server} {reason}")));
    let Some(failure) = status.failure.as_deref() else {
        return if seen >= index {
            has_applied(
                "if other replicas have failed there, restart them with the program that this server runs",
            )
        } else {
            waits(format!("has applied the log only up to index {seen}"))
        };
    };
    match failed_call(failure).map(|failed| (failed, failed.cmp(&skip.call))) {
        None => waits("must be rebuilt".to_owned()),
        Some((failed, Ordering::Greater)) => has_applied(&format!("it has failed later, in {failed}")),
        Some((failed, Ordering::Less)) => waits(format!("has failed earlier, in {failed}")),
        Some(_) if seen.saturating_add(1) < skip.at => {
            waits(format!("has seen the log only up to index {seen}"))
        }
        Some(_) => None,
    }
}

/// Returns the call before which a replica has halted. `None` if its state is wrong instead.
fn failed_call(failure: &Failure) -> Option<Call> {
    let method = Method::named(&failure.method).filter(|_| failure.cause != Failure::DIVERGED)?;
    Some(Call { index: failure.index, method })
}
