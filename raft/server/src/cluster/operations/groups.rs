//! Group operations: leadership transfer, replica moves and group removal.

use std::time::Duration;

use slog::warn;

use super::{
    Operations,
    balance::{LedGroup, balance},
    move_blocker,
    preflight::check_healthy,
};
use crate::{
    admin::{AdminError, BlockedOn, GroupStatus, RejectionCause, Unhealthy, VoterHealth, rejected},
    cluster::upgrade::check_version,
    consensus::{NodeId, TransferError},
    group::GroupId,
    metadata::{GroupChange, GroupReply, Member, MetadataCommand, ServerId},
    node::{Outcome, RejectionReason},
    protocol::{ErrorResponse, RpcError, rpc},
    services::{OPERATION_TIMEOUT, PROBE_TIMEOUT, RESPONSE_TIMEOUT},
    task::{block_on, join_all, timeout},
};

/// How long leader balancing waits for leaderless groups and for replicas that are still starting.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

impl Operations {
    /// Removes a group and its state.
    pub(super) fn remove_group(&self, group: GroupId) -> Result<(), AdminError> {
        if !group.is_named() {
            return rejected(
                RejectionCause::NotPossible,
                "the main group cannot be removed; to shut down the cluster, stop its servers",
            );
        }
        self.metadata.commit_one(MetadataCommand::Groups(GroupChange::Remove(group)))?;
        // Ask every server, because those without a replica also have handles to the group. A server that
        // does not respond in time stops its replica when it applies the removal.
        let servers = self.metadata.listed_addresses().into_keys();
        let stop = |server| self.peers.call(server, rpc::StopRemoved(group), PROBE_TIMEOUT);
        let _responses = block_on(join_all(servers.map(stop)));
        Ok(())
    }

    /// Waits briefly until this server has applied a group's removal and stopped its replica.
    pub(crate) async fn stop_removed(&self, group: GroupId) {
        let was_removed = || self.metadata.snapshot().groups.was_removed(group);
        let stop = async {
            if !was_removed() {
                self.metadata.sync().await;
            }
            if was_removed() {
                // A hung state machine no longer gets requests, and is reported as a condition.
                let _hung = self.replicas.spawn(move |replicas| replicas.reconcile(group)).await;
            }
        };
        timeout(PROBE_TIMEOUT, stop).await;
    }

    /// Moves a replica to another server, and waits until the group no longer needs the old one.
    pub(super) fn move_replica(
        &self,
        group: GroupId,
        old: ServerId,
        new: ServerId,
        blocked_on: &BlockedOn,
    ) -> Result<(), AdminError> {
        if !group.is_named() {
            return rejected(
                RejectionCause::NotPossible,
                "the main group has a replica on every server; replace the server instead",
            );
        }
        let placement = || self.metadata.snapshot().groups.group(group).cloned();
        let members = placement().map(|placement| placement.members).unwrap_or_default();
        block_on(check_version(&self.peers, group, &members, new))
            .or_else(|error| rejected(RejectionCause::NotPossible, error.to_string()))?;
        self.metadata.commit_one(MetadataCommand::Groups(GroupChange::Replace { group, old, new }))?;
        self.wait_for(blocked_on, || match placement() {
            Some(placement) if placement.has_voter_on(new) => Ok(move_blocker(&placement)),
            Some(_) => {
                rejected(RejectionCause::Conflict, "a concurrent operation moved the replica elsewhere")
            }
            None => self.metadata.check_reply(GroupReply::NoGroup).map(|()| None),
        })
    }

    /// Transfers the group's leadership to `server`, provided that its replica is healthy.
    pub(super) fn transfer(
        &self,
        group: GroupId,
        server: ServerId,
        blocked_on: &BlockedOn,
    ) -> Result<(), AdminError> {
        // A new server becomes a voter in the main group only once its join completes.
        let is_joining = || {
            group == GroupId::MAIN
                && self.metadata.snapshot().members.get(server).is_some_and(Member::awaits_vote)
        };
        if !is_joining() {
            self.desired_replica(group, server)?;
        }
        let name = self.metadata.name_of(group);
        let consequence = format!("cannot transfer leadership to unhealthy server {server}");
        let attempt = || {
            self.preflight(blocked_on, |health| check_healthy(health, server, &name, &consequence))?;
            self.wait_for(blocked_on, || Ok(is_joining().then(|| self.describe_join(server))))?;
            blocked_on.set(format!("waiting for {server} to catch up and win an election"));
            self.transfer_leader(group, server)
        };
        // Rerun the preflight check after a timeout, because the server may have become unhealthy.
        self.metadata
            .retry(OPERATION_TIMEOUT, |_| Some(attempt()).filter(|end| *end != Err(AdminError::Aborted)))?;
        let desired = self.metadata.snapshot().desired_members(group).unwrap_or_default();
        if desired.wanted().any(|voter| self.priority(voter) > self.priority(server.node_id())) {
            warn!(
                self.conditions.logger(),
                "{server} leads the group {name}, but leadership will return to a server with a higher priority"
            );
        }
        Ok(())
    }

    /// Returns the leader priority of the server that hosts this replica.
    fn priority(&self, node: NodeId) -> Option<u32> {
        self.metadata.snapshot().members.get(ServerId::of(node)).map(|member| member.priority)
    }

    /// Tries for a few seconds to transfer the group's leadership to `server`. The caller must have just
    /// checked that server's health.
    fn transfer_leader(&self, group: GroupId, server: ServerId) -> Result<(), AdminError> {
        let mut redirect = None;
        self.metadata.retry(RESPONSE_TIMEOUT, |_| {
            let to = match self.desired_replica(group, server) {
                Ok(to) => to,
                Err(error) => return Some(Err(error)),
            };
            // A leader rejects commands in the final phase of a transfer, so avoid attempts that cannot
            // succeed.
            if !block_on(self.peers.is_running(group, server)) {
                return None;
            }
            // A non-leader responds with a redirect to the leader.
            let request = rpc::TransferLeader(group, to);
            let first = if self.replicas.running(group).is_some() { self.metadata.server } else { server };
            let result = match redirect.take() {
                Some::<String>(leader) => {
                    block_on(self.peers.pool.to(&leader).call(request, RESPONSE_TIMEOUT))
                }
                None => block_on(self.peers.call(first, request, RESPONSE_TIMEOUT)),
            };
            match result {
                Ok(()) => return Some(Ok(())),
                Err(RpcError::Server(ErrorResponse::Failed(reason))) => {
                    return Some(rejected(RejectionCause::NotPossible, reason));
                }
                Err(RpcError::Server(ErrorResponse::Rejected { redirect: leader, .. })) => redirect = leader,
                Err(_) => {}
            }
            None
        })
    }

    /// Returns the group's current or pending voter on `server`.
    fn desired_replica(&self, group: GroupId, server: ServerId) -> Result<NodeId, AdminError> {
        if self.metadata.snapshot().members.learners().any(|learner| learner == server) {
            return rejected(
                RejectionCause::NotPossible,
                format!("{server} is a read replica, which cannot lead; promote it first"),
            );
        }
        let desired = self.metadata.snapshot().desired_members(group);
        let desired = desired.ok_or(GroupReply::NoGroup).and_then(|desired| {
            let missing = if group == GroupId::MAIN { GroupReply::NoServer } else { GroupReply::NoReplica };
            desired.wanted().find(|node| ServerId::of(*node) == server).ok_or(missing(server))
        });
        desired.or_else(|reply| self.metadata.check_reply(reply).and(Err(AdminError::Aborted)))
    }

    /// Asks the local replica to transfer leadership to `to`.
    pub(crate) async fn transfer_from(&self, group: GroupId, to: NodeId) -> Result<(), ErrorResponse> {
        let replica = self.replicas.get(group).ok_or_else(|| self.metadata.no_replica(group))?;
        let is_leader = RejectionReason::Transfer(TransferError::AlreadyLeader);
        let leader = match replica.node.transfer_leader(to).await {
            Outcome::Rejected(rejection) if rejection.reason != is_leader => rejection.leader,
            Outcome::Applied(()) | Outcome::Rejected(_) => return Ok(()),
            Outcome::Unknown(_) => None,
        };
        // The caller retries regardless of the reason. For example, the target may be listed in the metadata
        // but not be a voter yet.
        let redirect = leader.and_then(|leader| self.metadata.address_of(ServerId::of(leader)));
        Err(ErrorResponse::Rejected { reason: RejectionReason::RejectedByLeader, redirect })
    }

    /// Transfers leadership until all healthy servers lead about the same number of named groups.
    pub(super) fn balance_leaders(&self) -> Result<(), AdminError> {
        let mut groups = Vec::new();
        // Wait briefly, so that groups in an election and servers that just started are included.
        let _is_complete = self.metadata.retry(ELECTION_WAIT, |_| {
            let is_complete;
            (groups, is_complete) = self.groups_to_balance();
            is_complete.then_some(Ok(()))
        });
        let transfer = |(group, server): &(GroupId, ServerId)| self.transfer_leader(*group, *server);
        match balance(&groups).into_iter().filter(|step| transfer(step).is_err()).count() {
            0 => Ok(()),
            failed => rejected(
                RejectionCause::Unhealthy,
                format!("leadership transfer failed for {failed} groups; retry when all servers are running"),
            ),
        }
    }

    /// Returns the named groups that have a leader, each with its highest-priority healthy voters. Also
    /// returns whether the list is complete, which is false if more groups or voters may be ready soon.
    fn groups_to_balance(&self) -> (Vec<LedGroup>, bool) {
        let status = self.peers.collect_status(RESPONSE_TIMEOUT);
        let voters = VoterHealth::new(&status.servers);
        let mut led = Vec::new();
        let mut is_complete = true;
        let groups = self.peers.admin(RESPONSE_TIMEOUT).and_then(|admin| admin.groups_in(&status).ok());
        for GroupStatus { id, name, mut servers, leader, .. } in groups.unwrap_or_default() {
            servers.retain(|server| {
                let problem = voters.problem(*server, &name);
                is_complete &= problem.is_none_or(|it| it == Unhealthy::NoAnswer || it.is_fault());
                problem.is_none()
            });
            let highest = servers.iter().filter_map(|server| self.priority(*server)).max();
            servers.retain(|server| self.priority(*server) == highest);
            match leader.filter(|leader| status.servers.contains_key(leader)) {
                Some(leader) => led.push(LedGroup {
                    group: id,
                    leader: ServerId::of(leader),
                    servers: servers.into_iter().map(ServerId::of).collect(),
                }),
                None => is_complete = false,
            }
        }
        (led, is_complete)
    }
}
