//! Operations on groups: transfers their leadership, moves their replicas, and removes them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{
    OPERATION_TIMEOUT,
    balance::{LedGroup, balance},
    preflight::{GRACE_PERIOD, check_healthy},
    why_unsettled,
};
use crate::{
    client::{Impairment, Obstacle, OperationError, Reports, refused},
    cluster::{Cluster, RESPONSE_TIMEOUT},
    consensus::{NodeId, TransferError},
    env::Instant,
    group::{GroupId, server_of},
    metadata::{GroupChange, GroupReply, Member, MetadataCommand, MetadataReply},
    protocol::{GroupRequest, Response},
    replica::Replica,
    runtime::{Outcome, Refusal, RefusalReason},
    task::block_on,
};

/// How long the balancing of leaders waits for groups that have none, and for replicas that are starting.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

impl Cluster {
    /// Removes a group and its state.
    pub(super) fn remove_group(&self, group: GroupId) -> Result<(), OperationError> {
        self.commit_one(MetadataCommand::Groups(GroupChange::Remove(group)))?;
        // The other servers stop their replicas when they apply the change. On this server, the group must not serve any
        // request after this method has returned.
        self.reconcile_replica(group).or_else(|error| refused(error.to_string()))
    }

    /// Moves a replica to another server, and waits until the group no longer needs the old one.
    pub(super) fn move_replica(
        &self,
        group: GroupId,
        old: u64,
        new: u64,
        obstacle: &Obstacle,
    ) -> Result<(), OperationError> {
        if group <= GroupId::MAIN {
            return refused("the main group has a replica on every server: replace the server instead");
        }
        let placement = || self.context.metadata.read().groups.group(group).cloned();
        let members = placement().map(|placement| placement.members).unwrap_or_default();
        block_on(self.check_version(group, &members, NodeId(new))).map_err(OperationError::Refused)?;
        if let MetadataReply::Groups(reply) =
            self.commit_one(MetadataCommand::Groups(GroupChange::Replace { group, old, new }))?
        {
            self.check_reply(reply)?;
        }
        self.wait_for(obstacle, || match placement() {
            Some(placement) if placement.has_voter_on(new) => Ok(why_unsettled(&placement)),
            Some(_) => refused("another operation has moved the replica elsewhere meanwhile"),
            None => self.check_reply(GroupReply::NoGroup).map(|()| None),
        })
    }

    /// Transfers the group's leadership to its replica on `server`, if that is healthy.
    pub(super) fn transfer(
        &self,
        group: GroupId,
        server: NodeId,
        obstacle: &Obstacle,
    ) -> Result<(), OperationError> {
        // A new server is a voter of the main group only when its join has ended.
        let is_joining = || {
            group == GroupId::MAIN
                && self.context.metadata.read().members.get(server).is_some_and(Member::awaits_vote)
        };
        if !is_joining() {
            self.desired_replica(group, server)?;
        }
        let (name, consequence) =
            (self.name_of(group), format!("{server} cannot lead, because it is not healthy"));
        self.preflight(obstacle, |reports| check_healthy(reports, server, &name, &consequence))?;
        self.wait_for(obstacle, || Ok(is_joining().then(|| self.why_waiting(server))))?;
        self.transfer_leader(group, server)
    }

    /// Transfers the group's leadership to its replica on `server`, which was healthy a moment ago.
    fn transfer_leader(&self, group: GroupId, server: NodeId) -> Result<(), OperationError> {
        let (mut seen_running, mut redirect) = (Instant::now(), None);
        self.retry(OPERATION_TIMEOUT, |_| {
            let to = match self.desired_replica(group, server) {
                Ok(to) => to,
                Err(error) => return Some(Err(error)),
            };
            // A leader accepts no commands during an attempt, so make none that cannot succeed.
            if !block_on(self.is_running(group, to)) {
                let error =
                    format!("{server} does not answer, or does not run the group: choose another server");
                return (seen_running.elapsed() >= GRACE_PERIOD).then(|| refused(error));
            }
            seen_running = Instant::now();
            // A replica that does not lead names the leader.
            let request = GroupRequest::TransferLeader { to: to.0 }.to(group);
            let response = match (redirect.take(), self.running_replica(group)) {
                (Some::<String>(leader), _) => {
                    block_on(self.pool.to(&leader).call(&request, RESPONSE_TIMEOUT)).ok()
                }
                (None, Some(replica)) => Some(block_on(self.transfer_from(replica, to))),
                (None, None) => block_on(self.call(to, &request, RESPONSE_TIMEOUT)),
            };
            match response? {
                Response::Done => return Some(Ok(())),
                Response::Failed(reason) => return Some(refused(reason)),
                Response::Refused { redirect: leader, .. } => redirect = leader,
                _ => {}
            }
            None
        })
    }

    /// Returns the replica that the group has on this server, or is about to get there.
    fn desired_replica(&self, group: GroupId, server: NodeId) -> Result<NodeId, OperationError> {
        if self.context.metadata.read().members.learners().any(|learner| learner == server) {
            return refused(format!("{server} is a read replica, which cannot lead: promote it first"));
        }
        let desired = self.desired_members(group).ok_or(GroupReply::NoGroup).and_then(|desired| {
            let missing = if group == GroupId::MAIN { GroupReply::NoServer } else { GroupReply::NoReplica };
            desired.wanted().find(|node| server_of(*node) == server).ok_or(missing(server.0))
        });
        desired.or_else(|reply| self.check_reply(reply).and(Err(OperationError::Aborted)))
    }

    /// Has a replica on this server transfer its leadership to `to`.
    pub(crate) async fn transfer_from(&self, replica: Arc<Replica>, to: NodeId) -> Response {
        let outcome = replica.node.transfer_leader(to).await;
        let Outcome::NotAccepted(Refusal { reason: RefusalReason::Transfer(error), .. }) = outcome else {
            return self.response_of(outcome, |()| Response::Done);
        };
        match error {
            TransferError::AlreadyLeader => Response::Done,
            // The metadata list a replica before it is a voter, so the caller tries again.
            TransferError::NotVoter { .. } => Response::InProgress(String::new()),
            TransferError::NotLeader { .. } | TransferError::InProgress { .. } => {
                self.response_of(outcome, |()| Response::Done)
            }
        }
    }

    /// Transfers leadership until all healthy servers lead about the same number of named groups.
    pub(super) fn balance_leaders(&self) -> Result<(), OperationError> {
        let mut groups = Vec::new();
        // Neither a group that is electing its leader nor a server that has just started must be left out.
        let _is_complete = self.retry(ELECTION_WAIT, |_| {
            let is_complete;
            (groups, is_complete) = self.groups_to_balance();
            is_complete.then_some(Ok(()))
        });
        let transfer = |(group, server): &(GroupId, u64)| self.transfer_leader(*group, NodeId(*server));
        match balance(&groups).into_iter().filter(|step| transfer(step).is_err()).count() {
            0 => Ok(()),
            failed => refused(format!(
                "the leadership of {failed} groups could not be transferred: check that all servers are running, then try again"
            )),
        }
    }

    /// Returns the named groups that have a leader, with their healthy voters. Also returns false if more may be ready soon.
    fn groups_to_balance(&self) -> (Vec<LedGroup>, bool) {
        // Two servers may both claim a group, if its leader changes between their responses. Either one will do.
        let mut leaders = BTreeMap::new();
        for (server, led) in block_on(self.ask_who_leads()) {
            leaders.extend(led.into_iter().flatten().map(|(group, _)| (group, server.0)));
        }
        let statuses = self.reports_within(RESPONSE_TIMEOUT);
        let reports = Reports::new(statuses.iter().flat_map(|server| &server.report));
        let (mut groups, mut is_complete) = (Vec::new(), true);
        for (group, placement) in self.context.metadata.read().groups.named() {
            let mut servers = Vec::new();
            for server in placement.members.iter().map(|member| server_of(*member).0) {
                match reports.impairment(server, &placement.name) {
                    None => servers.push(server),
                    Some(impairment) => {
                        is_complete &= impairment == Impairment::NoAnswer || impairment.is_fault();
                    }
                }
            }
            match leaders.get(&group) {
                Some(&leader) => groups.push(LedGroup { group, leader, servers }),
                None => is_complete = false,
            }
        }
        (groups, is_complete)
    }
}
