//! Operations on the membership of a cluster: add, remove and replace servers, and transfer leadership. They work on
//! any server.
//!
//! To add or remove a server, an [`Operator`] writes the desired membership into the replicated
//! [directory](super::directory), and waits until the leader has carried out the change: see `keeper`.

use std::{sync::Arc, time::Duration};

use super::{
    address_book::AddressBook,
    asking::AskError,
    catalogue::{GroupChange, GroupReply},
    directory::{Change, ChangeReply, Directory, Newcomer, Standing},
    founding::{Founders, Position},
    operation::{Operation, OperationError, refused},
    protocol::{Admission, Answer, Request},
    register::{Order, OrderReply},
    replica_handle::ReplicaHandle,
    responder::hand_over,
    service::in_words,
    surroundings::{Surroundings, block_on, within},
    versions::Knowledge,
};
use crate::{
    consensus::{Membership, NodeId},
    group::GroupId,
    runtime::{Outcome, StopReason},
    transport::tcp::{DialError, HandshakeError},
    util::backoff::Backoff,
};

/// The timeout of an operation. It is long, because a new server may have to receive a large state.
const PATIENCE: Duration = Duration::from_secs(30 * 60);
/// The timeout for the answer of another server, and for the decision of the cluster on a command.
pub(super) const ANSWER: Duration = Duration::from_secs(10);
/// The shortest and the longest pause between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// Carries out operations on a server of the cluster.
pub(crate) struct Operator {
    /// The replica of the main group on this server.
    pub(super) main: Arc<dyn ReplicaHandle>,
    pub(crate) book: Arc<AddressBook>,
    pub(crate) founders: Founders,
    pub(crate) surroundings: Arc<dyn Surroundings>,
}

impl Operator {
    /// Begins an operation on its own thread.
    pub(crate) fn begin(
        self: &Arc<Self>,
        carry_out: impl AsyncFnOnce(Arc<Self>) -> Result<(), OperationError> + Send + 'static,
    ) -> Operation {
        let operator = Arc::clone(self);
        Operation::begin(move || block_on(carry_out(operator)))
    }

    /// Adds the server at `address`, which must be waiting to be added.
    pub(crate) async fn add(&self, address: &str) -> Result<(), OperationError> {
        self.current_directory().await?;
        let mut invited = None;
        self.repeat(async |operator| {
            let directory = operator.book.directory();
            let listed = directory.node_at(address).and_then(|node| directory.listing(node));
            match listed.map(|listing| listing.standing) {
                Some(Standing::Member) => Some(Ok(())),
                Some(Standing::Leaving) => Some(refused(format!("the server at {address} is being removed"))),
                // The server may not have received the invitation. Or its directory was emptied after that, and it must
                // be listed again with its new id.
                Some(Standing::Joining) => {
                    invited = operator.invite(address, true).await.ok().or(invited);
                    None
                }
                // This server may not have applied the newest changes of the directory yet.
                None => match invited {
                    Some(node) if directory.removed().any(|removed| removed.0 == node) => {
                        Some(refused(format!("the server at {address} was removed meanwhile")))
                    }
                    Some(_) => None,
                    None => match operator.invite(address, false).await {
                        Ok(node) => {
                            invited = Some(node);
                            None
                        }
                        Err(error) => Some(Err(error)),
                    },
                },
            }
        })
        .await
    }

    /// Adds the server at `address` to the directory, and tells it its node id. If it `takes_over`, the server that was
    /// listed at this address is removed.
    async fn invite(&self, address: &str, takes_over: bool) -> Result<u64, OperationError> {
        let own = self.book.address_of(self.main.status().core.id).unwrap_or_default();
        let (position, clock_ms) = (Position::Founded(self.founders.clone()), self.surroundings.clock_ms());
        let request = Request::Position { from: own, position, clock_ms };
        let store = match self.surroundings.ask(address, &request, ANSWER).await {
            Ok(Answer::Position { position: Position::Joining { store }, .. }) => store,
            Ok(_)
            | Err(AskError::Unreachable(DialError::Handshake(
                HandshakeError::OtherCluster { .. } | HandshakeError::PredecessorsUnknown { .. },
            ))) => {
                return refused(format!(
                    "the server at {address} is not waiting to be added: start it with an empty directory and `wait_to_be_added`"
                ));
            }
            Err(error) => return refused(format!("the server at {address} cannot be asked: {error}")),
        };
        let known =
            match self.surroundings.ask(address, &Request::Versions(vec![GroupId::MAIN]), ANSWER).await {
                Ok(Answer::Versions(versions)) => versions.first().map_or(1, |version| version.known),
                _ => 1,
            };
        let needed = self.book.versions.knowledge(&[GroupId::MAIN])[0].needed;
        if let Err(error) = (Knowledge { known, needed }).check() {
            return refused(format!("the server at {address} runs a program that is too old: {error}"));
        }
        let newcomer = Newcomer { address: address.to_owned(), store, takes_over };
        let node = match self.decide(Change::Register(newcomer)).await? {
            ChangeReply::Registered { node } => node,
            ChangeReply::AddressTaken { by } => {
                return refused(format!(
                    "n{by} is already listed at {address}: if it no longer runs there, remove it first"
                ));
            }
            _ => {
                return refused(format!(
                    "the server at {address} was removed from the cluster before: empty its directory, and start it again"
                ));
            }
        };
        let (founders, addresses) = (self.founders.clone(), self.book.directory().addresses());
        let request = Request::Invite(Admission { node, founders, addresses });
        match self.surroundings.ask(address, &request, ANSWER).await {
            Ok(_) => Ok(node),
            Err(error) => refused(format!(
                "the server at {address} no longer answers ({error}): start it again, and repeat this"
            )),
        }
    }

    /// Removes a server from the cluster.
    pub(crate) async fn remove(&self, node: u64) -> Result<(), OperationError> {
        match self.decide(Change::Dismiss(node)).await? {
            ChangeReply::LastMember => {
                return refused(format!(
                    "n{node} is the last member of its cluster: to end the cluster, stop it"
                ));
            }
            ChangeReply::NotListed => return refused(format!("n{node} does not belong to the cluster")),
            _ => {}
        }
        let is_removed = |directory: &Directory| directory.removed().any(|removed| removed.0 == node);
        let end = self.wait_until(|directory| is_removed(directory).then_some(Ok(()))).await;
        // A server that removes itself learns nothing more from the cluster after its removal, and stops.
        let has_removed_itself = self.main.status().core.id.0 == node
            && matches!(self.main.stop_reason(), Some(StopReason::Removed));
        match self.book.groups.read().why_needed(NodeId(node)) {
            _ if has_removed_itself => Ok(()),
            Some(reason) if end == Err(OperationError::GivenUp) => refused(reason),
            _ => end,
        }
    }

    /// Adds the server at the address `new`, and then removes `old`.
    pub(crate) async fn replace(&self, old: &str, new: &str) -> Result<(), OperationError> {
        let old = self.find(old).await?;
        self.add(new).await?;
        self.remove(old).await
    }

    /// Transfers the leadership of the main group to `to`.
    pub(crate) async fn transfer(&self, to: u64) -> Result<(), OperationError> {
        self.transfer_by(&Request::Transfer { to }, async || {
            hand_over(GroupId::MAIN, &*self.main, &self.book, to).await
        })
        .await
    }

    /// Has a group's leader transfer its leadership. If this server is the leader, it calls `here`. Otherwise it sends
    /// `request` to the leader.
    pub(super) async fn transfer_by(
        &self,
        request: &Request,
        here: impl AsyncFn() -> Answer,
    ) -> Result<(), OperationError> {
        let mut leader: Option<String> = None;
        self.repeat(async |operator| {
            let answer = match leader.take() {
                Some(address) => {
                    operator.surroundings.ask(&address, request, ANSWER).await.unwrap_or(Answer::Unknown)
                }
                None => here().await,
            };
            match answer {
                Answer::Done => Some(Ok(())),
                Answer::Impossible(reason) => Some(refused(reason)),
                Answer::Refused { leader: Some(address), .. } => {
                    leader = Some(address);
                    None
                }
                _ => None,
            }
        })
        .await
    }

    /// Changes the directory. Repeats the change until its outcome is known, which is safe.
    pub(crate) async fn decide(&self, change: Change) -> Result<ChangeReply, OperationError> {
        self.repeat(async |operator| operator.change(change.clone()).await.ok().map(Ok)).await
    }

    /// Changes the directory, if this server can reach a leader.
    pub(crate) async fn change(&self, change: Change) -> Result<ChangeReply, Answer> {
        let reply = self.main.propose(Order::Change(change).encode_plain());
        match within(&*self.surroundings, ANSWER, reply).await {
            Some(Outcome::Applied(Some(OrderReply::Change(reply)))) => Ok(reply),
            Some(outcome) => Err(in_words(outcome, &self.book, |_| Answer::NotUnderstood)),
            None => Err(Answer::Unknown),
        }
    }

    /// Applies these changes to the catalogue of groups, in this order. Repeats them until their outcome is known, which
    /// is safe.
    pub(super) async fn change_groups(
        &self,
        changes: &[GroupChange],
        patience: Duration,
    ) -> Result<Vec<GroupReply>, OperationError> {
        let commands: Vec<_> =
            changes.iter().map(|change| Order::Groups(change.clone()).encode_plain()).collect();
        let reply = |reply| match reply {
            Some(OrderReply::Groups(reply)) => Some(reply),
            _ => None,
        };
        self.repeat_for(patience, async |operator| {
            let replies = operator.main.propose_all(commands.clone());
            match within(&*operator.surroundings, ANSWER.min(patience), replies).await {
                Some(Outcome::Applied(replies)) => {
                    replies.into_iter().map(reply).collect::<Option<Vec<_>>>().map(Ok)
                }
                _ => None,
            }
        })
        .await
    }

    /// Returns the directory with all changes that were committed before this call. This must wait for the leader,
    /// because a server that was started a moment ago has not applied the end of its log yet.
    async fn current_directory(&self) -> Result<Directory, OperationError> {
        self.repeat(async |operator| operator.refresh().await.then(|| Ok(operator.book.directory()))).await
    }

    /// Waits until this server has applied everything that was committed before this call. Returns false if no leader
    /// has confirmed it in time.
    pub(crate) async fn refresh(&self) -> bool {
        let caught_up = self.main.catch_up();
        let is_current =
            matches!(within(&*self.surroundings, ANSWER, caught_up).await, Some(Outcome::Applied(())));
        if is_current {
            self.book.note_current();
        }
        is_current
    }

    /// Like [`refresh`](Self::refresh), but repeats it until it succeeds or `patience` is over.
    pub(super) async fn refresh_within(&self, patience: Duration) -> Result<(), OperationError> {
        self.repeat_for(patience, async |operator| operator.refresh().await.then_some(Ok(()))).await
    }

    async fn wait_until(
        &self,
        is_so: impl Fn(&Directory) -> Option<Result<(), OperationError>>,
    ) -> Result<(), OperationError> {
        self.repeat(async |operator| is_so(&operator.book.directory())).await
    }

    /// Repeats `attempt` until it returns a result, the server stops, or [`PATIENCE`] is over.
    async fn repeat<T>(
        &self,
        attempt: impl AsyncFnMut(&Self) -> Option<Result<T, OperationError>>,
    ) -> Result<T, OperationError> {
        self.repeat_for(PATIENCE, attempt).await
    }

    /// Like [`repeat`](Self::repeat), with another timeout.
    pub(super) async fn repeat_for<T>(
        &self,
        patience: Duration,
        mut attempt: impl AsyncFnMut(&Self) -> Option<Result<T, OperationError>>,
    ) -> Result<T, OperationError> {
        let begin = self.surroundings.now();
        let mut pauses = Backoff::new(PAUSE.0, PAUSE.1, self.main.status().core.id.0);
        loop {
            if let Some(end) = attempt(self).await {
                return end;
            }
            let is_over = self.surroundings.now().saturating_sub(begin) > patience;
            if is_over || self.main.stop_reason().is_some() {
                return Err(OperationError::GivenUp);
            }
            self.surroundings.pause(pauses.next()).await;
        }
    }

    /// Returns the id of the node with this address or this id, such as `n3`.
    pub(crate) async fn find(&self, server: &str) -> Result<u64, OperationError> {
        let directory = self.current_directory().await?;
        let by_id = server.strip_prefix('n').and_then(|id| id.parse().ok()).map(NodeId);
        let by_id = by_id.filter(|node| directory.listing(*node).is_some());
        match directory.node_at(server).or(by_id) {
            Some(node) => Ok(node.0),
            None => {
                let known =
                    directory.listings().map(|(node, listing)| format!("{node} at {}", listing.address));
                let known = known.collect::<Vec<_>>().join(", ");
                refused(format!("no server {server} belongs to the cluster; its servers are {known}"))
            }
        }
    }

    /// Returns the membership of the cluster, as far as this node knows.
    pub(crate) fn membership(&self) -> Membership {
        self.main.status().core.membership
    }
}
