//! The keeper, a thread that does the regular work of a server.
//!
//! On every server, it makes sure that the others know the server's address, stores their addresses, and finds out if
//! the server was removed. On the leader, it also changes the membership step by step to the one in the
//! [directory](super::directory).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use slog::{Logger, info, warn};

use super::{
    data_directory::{DataDirectory, Stage},
    directory::{Change, ChangeReply, Newcomer, Standing, Task},
    error::ServerError,
    operator::Operator,
    protocol::{Answer, Request},
    surroundings::within,
    versions::Rollout,
};
use crate::{
    consensus::{Membership, NodeId},
    group::GroupId,
    runtime::Outcome,
    util::{alarm::Alarm, backoff::Backoff},
};

/// The timeout for the answer of another server. It is short, because stopping this server waits for the answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// The shortest and the longest pause before a server asks the others about itself, or repeats a failed change of the
/// membership.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

/// If the groups need longer than this to leave a server that is being removed, a warning is logged.
const GROUPS_MOVE: Duration = Duration::from_secs(30);

/// Does the regular work of a server.
pub(crate) struct Keeper {
    operator: Arc<Operator>,
    directory: DataDirectory,
    node: NodeId,
    /// The current address of this server.
    address: String,
    logger: Logger,
    /// Whether the server has logged that it is ready.
    is_ready: bool,
    /// When to ask the others about this server, if there is a problem at that time.
    next_question: Duration,
    questions: Backoff,
    /// A counter that selects the server to ask next.
    turn: usize,
    /// When to repeat a failed change of the membership.
    next_task: Duration,
    tasks: Backoff,
    /// Raised if the membership cannot be changed.
    trouble: Alarm,
    /// Raised if groups still need a server that is being removed.
    needed: Alarm,
    /// Raised if the data directory cannot be written to.
    unwritten: Alarm,
    rollout: Rollout,
}

impl Keeper {
    pub(crate) fn new(
        operator: Arc<Operator>,
        directory: DataDirectory,
        node: NodeId,
        address: String,
        logger: Logger,
    ) -> Self {
        let pauses = || Backoff::new(PAUSE.0, PAUSE.1, node.0);
        let now = operator.surroundings.now();
        Self {
            operator,
            directory,
            node,
            address,
            logger,
            is_ready: false,
            next_question: now + PAUSE.0,
            questions: pauses(),
            turn: 0,
            next_task: now,
            tasks: pauses(),
            trouble: Alarm::default(),
            needed: Alarm::after(GROUPS_MOVE),
            unwritten: Alarm::default(),
            rollout: Rollout::new(node.0),
        }
    }

    /// Does all work that is due. Call this several times a second. Returns whether the server still belongs to its
    /// cluster.
    pub(crate) async fn round(&mut self) -> bool {
        let Stage::Member { admission, log } = self.directory.record().stage.clone() else { return false };
        let mut next = admission.clone();
        if self.operator.main.status().core.leader.is_some() {
            self.tell_when_ready().await;
        }
        if let Some(addresses) = self.operator.book.current_addresses() {
            next.addresses = addresses;
        }
        if self.operator.main.leads() {
            self.change_membership().await;
            self.begin_version().await;
        }
        if self.was_removed(&next.addresses).await {
            self.enter(Stage::Removed);
            // The node logs why it stops.
            self.operator.main.end_removed();
            return false;
        }
        if next != admission {
            self.enter(Stage::Member { admission: next, log });
        }
        let written = self.operator.book.versions.write();
        self.note_written(written.map_err(|source| self.directory.failed(source)));
        if let Stage::Member { admission, .. } = &self.directory.record().stage {
            self.operator.book.note_kept(&admission.addresses);
        }
        true
    }

    fn enter(&mut self, stage: Stage) {
        let written = self.directory.enter(stage);
        self.note_written(written);
    }

    fn note_written(&mut self, written: Result<(), ServerError>) {
        let now = self.operator.surroundings.now();
        match written {
            Ok(()) if self.unwritten.clear(now).is_some() => {
                info!(self.logger, # "resolved", "this server can write to its directory again");
            }
            Err(error) if self.unwritten.raise(now) => {
                warn!(
                    self.logger,
                    "this server cannot store a change of the cluster in its directory, and will try again: {error}"
                );
            }
            Ok(()) | Err(_) => {}
        }
    }

    /// Logs once that the server is ready. This is the case after the first linearizable read, which shows that there
    /// is a leader and that the state is current.
    async fn tell_when_ready(&mut self) {
        if !self.is_ready
            && self.operator.membership().voters.contains(self.node)
            && self.operator.refresh().await
        {
            self.is_ready = true;
            let members = self.operator.membership();
            let others = members.voters.incoming.nodes().iter().filter(|node| **node != self.node);
            let others: Vec<_> = others.map(NodeId::to_string).collect();
            let together = if others.is_empty() {
                String::new()
            } else {
                format!(", together with {}", others.join(", "))
            };
            info!(self.logger, "ready for commands and reads{together}");
        }
    }

    /// Returns whether this server was removed from the cluster. If the others have removed it, or know an old address
    /// of it, it hears no leader, so it has to ask them.
    async fn was_removed(&mut self, addresses: &BTreeMap<u64, String>) -> bool {
        let (operator, directory) = (Arc::clone(&self.operator), self.operator.book.directory());
        if directory.removed().any(|node| node == self.node) {
            return true;
        }
        let has_leader = operator.main.status().core.leader.is_some();
        let has_moved = directory.listing(self.node).is_some_and(|own| own.address != self.address);
        let now = operator.surroundings.now();
        if has_leader && !has_moved {
            self.next_question = self.next_question.max(now + PAUSE.0);
            return false;
        }
        if now < self.next_question {
            return false;
        }
        // Do not shorten the pause after a success. Two servers with copies of the same directory would replace each
        // other's address all the time.
        self.next_question = now + self.questions.next();
        let (address, store) = (self.address.clone(), self.directory.record().store);
        let newcomer = Newcomer { address, store, takes_over: false };
        if has_leader {
            // If this server was removed, it learns this from the directory.
            if let Ok(ChangeReply::Registered { .. }) = operator.change(Change::Register(newcomer)).await {
                info!(self.logger, # "membership", "this server has moved to {}, and the others know it", self.address);
            }
            return false;
        }
        let others: Vec<_> = addresses
            .iter()
            .filter(|(node, address)| **node != self.node.0 && !address.is_empty())
            .map(|(_, address)| address)
            .collect();
        self.turn += 1;
        let Some(address) = others.get(self.turn % others.len().max(1)) else { return false };
        let (cluster, clock_ms) = (operator.founders.cluster(), operator.surroundings.clock_ms());
        let request = Request::Return { cluster, newcomer, clock_ms };
        let answer = operator.surroundings.ask(address, &request, PATIENCE).await;
        matches!(answer, Ok(Answer::Removed))
    }

    /// Takes the next step to change the membership to the one in the directory. Only the leader calls this.
    async fn change_membership(&mut self) {
        let operator = Arc::clone(&self.operator);
        let now = operator.surroundings.now();
        let has_task = || operator.book.directory().tasks(&operator.membership()).next().is_some();
        if now < self.next_task || !has_task() {
            return;
        }
        // Wait until the directory is current. An outdated one would repeat steps that were taken long ago.
        if !operator.refresh().await {
            return;
        }
        let tasks: Vec<_> = operator.book.directory().tasks(&operator.membership()).collect();
        for task in tasks {
            if self.is_held_up(task) {
                continue;
            }
            match self.carry_out(task).await {
                Ok(true) => {
                    self.tasks.reset();
                    if self.trouble.clear(now).is_some() {
                        info!(self.logger, # "resolved", "the delayed change of the cluster is done: {task}");
                    }
                    return;
                }
                // This step is not possible yet, but another one may be.
                Ok(false) => {}
                Err(reason) => {
                    if self.trouble.raise(operator.surroundings.now()) {
                        warn!(self.logger, "the cluster cannot {task} now, and will try again: {reason}");
                    }
                }
            }
        }
        self.next_task = operator.surroundings.now() + self.tasks.next();
    }

    /// Switches to a new version of the state as soon as all servers support it. Only the leader calls this.
    async fn begin_version(&mut self) {
        let operator = Arc::clone(&self.operator);
        let is_outdated = || operator.book.versions.is_outdated(GroupId::MAIN);
        // A server that was just started may not have applied the command yet that has switched to the version.
        if self.rollout.is_due(operator.surroundings.now())
            && is_outdated()
            && operator.refresh().await
            && is_outdated()
        {
            let obstacle = operator.begin_version().await;
            self.rollout.note(operator.surroundings.now(), obstacle, &self.logger);
        }
    }

    /// Returns whether the task has to wait until all replicas of groups have left the server. They must leave it
    /// first, because a server stops when it learns that it was removed.
    fn is_held_up(&mut self, task: Task) -> bool {
        let Task::Remove(node) = task else { return false };
        let Some(reason) = self.operator.book.groups.read().why_needed(node) else { return false };
        if self.needed.raise(self.operator.surroundings.now()) {
            warn!(self.logger, "the cluster cannot {task} yet: {reason}");
        }
        self.tasks.reset();
        true
    }

    /// Carries out a task. Returns whether it is done or no longer necessary.
    async fn carry_out(&self, task: Task) -> Result<bool, String> {
        let operator = &self.operator;
        let done = match task {
            Task::Remove(node) => {
                end_of(&operator.main.remove(node).await)?;
                Change::Forget(node.0)
            }
            Task::Add(node) => {
                let address = operator.book.address_of(node).unwrap_or_default();
                let answer = operator.surroundings.ask(&address, &Request::Servers, PATIENCE).await;
                if !matches!(answer, Ok(Answer::Servers(_))) {
                    // The server is not running, or does not know its node id yet.
                    return Ok(false);
                }
                let mut adding = operator.main.add_voter(node);
                loop {
                    if let Some(end) = within(&*operator.surroundings, PATIENCE, &mut adding).await {
                        end_of(&end)?;
                        break;
                    }
                    // If the server was lost before it has caught up, it never will. If it is being removed now, stop
                    // waiting, and let the next task remove it.
                    let directory = operator.book.directory();
                    if directory.listing(node).is_none_or(|listing| listing.standing == Standing::Leaving) {
                        return Ok(true);
                    }
                }
                Change::Admit(node.0)
            }
        };
        operator.change(done).await.map(|_| true).map_err(|answer| format!("{answer:?}"))
    }
}

/// Returns the result of a change of the membership. The node cancels a change that takes too long.
fn end_of(change: &Outcome<Membership>) -> Result<(), String> {
    match change {
        Outcome::Applied(_) => Ok(()),
        Outcome::NotAccepted(refusal) => Err(refusal.to_string()),
        Outcome::Unknown(reason) => Err(reason.to_string()),
    }
}
