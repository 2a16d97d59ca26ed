//! The start of a new server, which either creates a cluster with others or joins an existing one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use slog::{Logger, warn};

use super::{
    asking::AskError,
    codec,
    data_directory::{DataDirectory, Stage},
    directory::Newcomer,
    error::{JoinError, ServerError, list},
    founding::{Founder, Founding, Position, Step},
    protocol::{Admission, Answer, Request},
    reception::{Pending, Service},
    service::say,
    surroundings::{Surroundings, are_apart},
    versions::Knowledge,
};
use crate::{
    env::{sync::Mutex, unix_millis},
    group::GroupId,
    util::{alarm::Alarm, backoff::Backoff},
};

/// The shortest and the longest pause before the other servers are asked again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The timeout for the answer of another server. It is longer than an election.
const PATIENCE: Duration = Duration::from_secs(10);

/// A server waits this long for the others before it logs a warning, because they may be starting too.
const STARTING: Duration = Duration::from_secs(10);

/// Founding a cluster fails if for this time all founders have answered that it is not possible, and none has said that
/// the cluster exists.
const STUCK: Duration = Duration::from_secs(10);

/// The maximum number of positions of other founders that are queued until this server processes them.
const HEARD_MAX: usize = 64;

/// Answers the requests of other servers while this one does not belong to a cluster yet.
pub(crate) struct Answering(Mutex<Heard>);

/// The position of this server, and the messages of others.
struct Heard {
    /// The latest version of the state that the program supports.
    known: u32,
    position: Position,
    /// The positions of other founders: their address, their position, and the time of their clock.
    founders: Vec<(String, Position, u64)>,
    invitation: Option<Admission>,
}

/// A new server that is founding or joining a cluster.
pub(crate) struct Lobby<'a> {
    pub(crate) directory: &'a mut DataDirectory,
    /// The address of this server.
    pub(crate) address: String,
    pub(crate) surroundings: &'a dyn Surroundings,
    pub(crate) answering: Arc<Answering>,
    /// Returns the id of the cluster whose node has tried to connect to this server as one of its members, if there is
    /// one.
    pub(crate) claimed_by: &'a (dyn Fn() -> Option<u64> + Sync),
    /// How long a founder waits for such connections. This must be longer than the pause between two attempts of a node
    /// to connect to its peers.
    pub(crate) listens_for: Duration,
    /// The maximum duration. `None` means that there is no limit.
    pub(crate) timeout: Option<Duration>,
    pub(crate) logger: &'a Logger,
}

impl Answering {
    /// Returns the answers for the server with this store, whose program supports the state up to version `known`.
    pub(crate) fn new(store: u64, known: u32) -> Arc<Self> {
        let position = Position::Joining { store };
        Arc::new(Self(Mutex::new(Heard { known, position, founders: Vec::new(), invitation: None })))
    }

    /// Returns the answer to a request. `clock_ms` is the time of this server's clock.
    pub(crate) fn reply(&self, request: Request, clock_ms: u64) -> Answer {
        let mut heard = self.0.lock();
        match request {
            Request::Position { from, position, clock_ms: theirs } => {
                // If the queue is full, drop the position. The founder will send it again.
                if heard.founders.len() < HEARD_MAX {
                    heard.founders.push((from, position, theirs));
                }
                Answer::Position { position: heard.position.clone(), clock_ms }
            }
            Request::Versions(groups) => {
                Answer::Versions(vec![Knowledge { known: heard.known, needed: 1 }; groups.len()])
            }
            Request::Invite(admission) if matches!(heard.position, Position::Joining { .. }) => {
                heard.invitation = Some(admission);
                Answer::Done
            }
            _ => Answer::NoMember,
        }
    }
}

impl Service for Answering {
    fn answer(&self, request: &[u8]) -> Pending {
        let reply = |request| self.reply(request, unix_millis());
        say(&codec::decode(request).map_or(Answer::NotUnderstood, reply)).into()
    }
}

impl Lobby<'_> {
    /// Makes the server a member of a cluster. Creates a cluster with the servers at the addresses `founders`. If there
    /// are none, joins the cluster of `members`.
    pub(crate) async fn enter(
        &mut self,
        founders: BTreeSet<String>,
        members: &[String],
        takes_over: bool,
    ) -> Result<Admission, ServerError> {
        if founders.is_empty() {
            return self.join(members, takes_over).await;
        }
        match self.found(founders.clone()).await {
            Err(ServerError::Join(JoinError::ClusterExists { .. })) if takes_over => {
                let others: Vec<_> = founders.into_iter().filter(|other| *other != self.address).collect();
                self.join(&others, true).await
            }
            found => found,
        }
    }

    /// Creates a cluster with the servers at `addresses`, which include this one.
    pub(crate) async fn found(&mut self, addresses: BTreeSet<String>) -> Result<Admission, ServerError> {
        let record = self.directory.record().clone();
        let bound = match record.stage {
            Stage::Bound(founders) => Some(founders),
            Stage::New | Stage::Member { .. } | Stage::Removed => None,
        };
        let own =
            Founder { address: self.address.clone(), store: record.store, created_ms: record.created_ms };
        let mut founding = Founding::new(own, addresses, bound)?;
        let (mut waiting, mut stuck_since) = (self.begin_to_wait(), None);
        let listens_until = self.surroundings.now() + self.listens_for;
        loop {
            let position = founding.position();
            self.answering.0.lock().position = position.clone();
            match founding.step() {
                Step::Begin(founders) => return Ok(Admission::of_founder(founders, record.store)),
                Step::Bind(founders) if self.surroundings.now() >= listens_until => {
                    self.directory.enter(Stage::Bound(founders.clone()))?;
                    founding.bind(founders);
                    waiting.pauses.reset();
                }
                Step::Bind(_) => self.surroundings.pause(PAUSE.0).await,
                Step::Ask => {
                    let have_all_answered = self.ask_founders(&mut founding, position, &mut waiting).await?;
                    let now = self.surroundings.now();
                    match founding.stuck_on().filter(|_| have_all_answered) {
                        Some(error) if now >= *stuck_since.get_or_insert(now) + STUCK => {
                            return Err(error.into());
                        }
                        Some(_) => {}
                        None => stuck_since = None,
                    }
                    if founding.step() == Step::Ask {
                        let unheard = founding.unheard().cloned().collect();
                        let absent = list(&unheard);
                        let what =
                            format!("{absent} to create the cluster: start these servers with the same list");
                        self.wait(&mut waiting, &what).await?;
                    }
                }
            }
            self.check_claim(&founding)?;
        }
    }

    /// Exchanges positions with the founders about which this server does not know enough yet. Returns whether all of
    /// them have answered.
    async fn ask_founders(
        &self,
        founding: &mut Founding,
        position: Position,
        waiting: &mut Waiting,
    ) -> Result<bool, ServerError> {
        let request = Request::Position {
            from: self.address.clone(),
            position,
            clock_ms: self.surroundings.clock_ms(),
        };
        let unheard: Vec<_> = founding.unheard().cloned().collect();
        let mut heard = Vec::new();
        for address in &unheard {
            if let Some(Answer::Position { position, clock_ms }) =
                self.ask(address, &request, waiting).await?
            {
                heard.push((address.clone(), position, clock_ms));
            }
        }
        let have_all_answered = heard.len() == unheard.len();
        heard.append(&mut self.answering.0.lock().founders);
        for (address, position, clock_ms) in heard.into_iter().filter(|(from, ..)| unheard.contains(from)) {
            if let Some(apart) = are_apart(clock_ms, self.surroundings.clock_ms()) {
                return Err(JoinError::ClocksApart { address, apart }.into());
            }
            founding.hear(&address, position)?;
        }
        Ok(have_all_answered)
    }

    /// Fails if another cluster has tried to connect to this server as one of its members. In that case the server has
    /// lost its data, and must not found a second cluster beside the old one. The list of founders does not prevent
    /// that, because it may contain none of the remaining members.
    fn check_claim(&self, founding: &Founding) -> Result<(), JoinError> {
        match (self.claimed_by)() {
            // If it is the cluster that is being founded, the other founders have already started.
            Some(cluster) if founding.bound_cluster() != Some(cluster) => Err(JoinError::Claimed { cluster }),
            _ => Ok(()),
        }
    }

    /// Joins the cluster to which the servers at `members` belong. If there are none, waits until an operator adds this
    /// server.
    pub(crate) async fn join(
        &mut self,
        members: &[String],
        takes_over: bool,
    ) -> Result<Admission, ServerError> {
        let store = self.directory.record().store;
        self.answering.0.lock().position = Position::Joining { store };
        let known = self.answering.0.lock().known;
        let newcomer = Newcomer { address: self.address.clone(), store, takes_over };
        let mut waiting = self.begin_to_wait();
        let what = if members.is_empty() {
            "an operator to add this server to a cluster".to_owned()
        } else {
            format!(
                "a server of the cluster to let this one join: check that a majority of its servers is running, and \
                that this server can reach {}",
                members.join(", ")
            )
        };
        loop {
            for address in members {
                // Check the version first, so that the cluster does not list a server that cannot apply its log.
                let versions = Request::Versions(vec![GroupId::MAIN]);
                match self.ask(address, &versions, &mut waiting).await? {
                    Some(Answer::Versions(versions)) => {
                        let needed = versions.first().map_or(1, |version| version.needed);
                        Knowledge { known, needed }.check()?;
                    }
                    Some(_) => {}
                    None => continue,
                }
                let request =
                    Request::Join { newcomer: newcomer.clone(), clock_ms: self.surroundings.clock_ms() };
                match self.ask(address, &request, &mut waiting).await? {
                    Some(Answer::Admitted(admission)) => return Ok(admission),
                    Some(Answer::Impossible(reason)) => {
                        return Err(JoinError::Refused { address: address.clone(), reason }.into());
                    }
                    Some(Answer::Removed) => return Err(ServerError::Removed),
                    _ => {}
                }
            }
            if let Some(admission) = self.answering.0.lock().invitation.take() {
                return Ok(admission);
            }
            self.wait(&mut waiting, &what).await?;
        }
    }

    fn begin_to_wait(&self) -> Waiting {
        let pauses = Backoff::new(PAUSE.0, PAUSE.1, self.directory.record().store);
        Waiting { since: self.surroundings.now(), pauses, trouble: None, alarm: Alarm::after(STARTING) }
    }

    /// Pauses before the others are asked again. `what` describes for an operator what this server is waiting for.
    async fn wait(&self, waiting: &mut Waiting, what: &str) -> Result<(), ServerError> {
        let (now, trouble) = (self.surroundings.now(), waiting.trouble.take());
        let trouble = trouble.map(|trouble| format!(" ({trouble})")).unwrap_or_default();
        if self.timeout.is_some_and(|timeout| now.saturating_sub(waiting.since) >= timeout) {
            return Err(ServerError::TimedOut(format!("it has waited for {what}{trouble}")));
        }
        if waiting.alarm.raise(now) {
            warn!(self.logger, "still waiting for {what}{trouble}");
        }
        self.surroundings.pause(waiting.pauses.next()).await;
        Ok(())
    }

    /// Returns the answer of the server at `address`, if there is one.
    ///
    /// # Errors
    /// [`JoinError`] if communication is not possible until an operator changes the configuration.
    async fn ask(
        &self,
        address: &str,
        request: &Request,
        waiting: &mut Waiting,
    ) -> Result<Option<Answer>, JoinError> {
        match self.surroundings.ask(address, request, PATIENCE).await {
            Ok(answer) => Ok(Some(answer)),
            Err(AskError::Unreachable(error)) if error.will_last() => {
                Err(JoinError::NoUnderstanding { address: address.to_owned(), reason: error.to_string() })
            }
            Err(error) => {
                // The server may not have been started yet. In that case even its name may not resolve.
                waiting.trouble = Some(format!("{address}: {error}"));
                Ok(None)
            }
        }
    }
}

/// The time since which a server has been waiting for others, and the reason.
struct Waiting {
    since: Duration,
    pauses: Backoff,
    /// The reason why one of the others could not be asked.
    trouble: Option<String>,
    /// Determines when a warning is logged.
    alarm: Alarm,
}

#[cfg(test)]
mod tests;
