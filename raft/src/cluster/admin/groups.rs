//! Operations on groups: transfers their leadership, moves their replicas, and removes them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{
    OPERATION_TIMEOUT,
    balance::{LedGroup, balance},
    why_unsettled,
};
use crate::{
    client::{Obstacle, OperationError, refused},
    cluster::{Cluster, RESPONSE_TIMEOUT},
    consensus::{NodeId, TransferError},
    env::Instant,
    group::{GroupId, server_of},
    metadata::{GroupChange, GroupReply, SystemCommand, SystemReply},
    protocol::{GroupRequest, Response},
    replica::Replica,
    runtime::{Outcome, Refusal, RefusalReason},
    task::block_on,
};

/// A transfer of leadership fails if its target has not been running for this time. It may have been starting.
const TARGET_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the balancing of leaders waits for groups that have none.
const ELECTION_WAIT: Duration = Duration::from_secs(3);

impl Cluster {
    /// Removes a group and its state.
    pub(super) fn remove_group(&self, group: GroupId) -> Result<(), OperationError> {
        self.commit_one(SystemCommand::Groups(GroupChange::Remove(group)))?;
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
        if group == GroupId::MAIN {
            return refused("the main group has a replica on every server: replace the server instead");
        }
        let placement = || self.context.metadata.read().groups.group(group).cloned();
        let members = placement().map(|placement| placement.members).unwrap_or_default();
        block_on(self.check_version(group, &members, NodeId(new))).map_err(OperationError::Refused)?;
        if let SystemReply::Groups(reply) =
            self.commit_one(SystemCommand::Groups(GroupChange::Replace { group, old, new }))?
        {
            self.check_reply(reply)?;
        }
        self.wait_for(obstacle, || match placement() {
            Some(placement) if placement.has_voter_on(new) => Ok(why_unsettled(&placement)),
            Some(_) => refused("another operation has moved the replica elsewhere meanwhile"),
            None => self.check_reply(GroupReply::NoGroup).map(|()| None),
        })
    }

    /// Transfers the group's leadership to its replica on `server`.
    pub(super) fn transfer_leader(&self, group: GroupId, server: NodeId) -> Result<(), OperationError> {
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
                return (seen_running.elapsed() >= TARGET_TIMEOUT).then(|| refused(error));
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

    /// Transfers leadership until all servers that respond lead about the same number of named groups.
    pub(super) fn balance_leaders(&self) -> Result<(), OperationError> {
        let mut leaders = BTreeMap::new();
        // A group that is electing its leader at this moment must not be left out.
        let _all_have_leaders = self.retry(ELECTION_WAIT, |_| {
            leaders = block_on(self.ask_who_leads());
            let led: BTreeSet<_> = leaders.values().flatten().flatten().map(|(group, _)| *group).collect();
            self.context
                .metadata
                .read()
                .groups
                .groups()
                .all(|(group, _)| led.contains(&group))
                .then_some(Ok(()))
        });
        let is_up = |server: &NodeId| leaders.get(server).is_some_and(Option::is_some);
        let groups: Vec<_> = {
            let groups = &self.context.metadata.read().groups;
            let led = |(leader, group): (NodeId, GroupId)| {
                let servers = groups.group(group)?.members.iter().copied().map(server_of).filter(is_up);
                Some(LedGroup { group, leader: leader.0, servers: servers.map(|server| server.0).collect() })
            };
            let pairs =
                leaders.iter().flat_map(|(server, led)| led.iter().flatten().map(|led| (*server, led.0)));
            // Two servers may both have claimed a group, if its leader has changed between their responses.
            let unique: BTreeMap<_, _> = pairs.filter_map(led).map(|led| (led.group, led)).collect();
            unique.into_values().collect()
        };
        let transfer = |(group, server): &(GroupId, u64)| self.transfer_leader(*group, NodeId(*server));
        match balance(&groups).into_iter().filter(|step| transfer(step).is_err()).count() {
            0 => Ok(()),
            failed => refused(format!(
                "the leadership of {failed} groups could not be transferred: check that all servers are running, then try again"
            )),
        }
    }
}
