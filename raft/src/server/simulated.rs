//! The interface with which the simulator runs whole servers and their clients.
//!
//! The simulator runs the production code: `lobby`, `keeper`, `operator` and `service` for servers, and
//! `known_servers` and the sessions for clients. Only the connections and the time are simulated, through [`Outside`].

mod client;
mod rejoining;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, ready},
    io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use slog::{Discard, Logger, o};

pub use self::{client::RemoteClient, rejoining::Rejoining};
use super::{
    address_book::{AddressBook, Peers},
    asking::AskError,
    builder::founders,
    codec,
    data_directory::{DataDirectory, Record, Stage, decode},
    directory::{Directory, Standing},
    error::ServerError,
    instructions::Instructions,
    keeper::Keeper,
    lobby::{Answering, Lobby},
    machine::Replica,
    operation::OperationError,
    operator::Operator,
    protocol::{Admission, Answer, Request},
    reception::{Pending, Service as _},
    running::{ROUND, note_log},
    service::{Member, say},
    surroundings::Surroundings,
};
pub use super::{machine::Machine, surroundings::Later};
use crate::{
    consensus::{Membership, NodeId},
    group::GroupId,
    runtime::{Completion, Handle, Outcome, RefusalReason, StartError, Ticket},
    sessions::Sessions,
    storage::FileSystem,
    transport::{TcpOptions, tcp::DialError},
    typed::{MachineOf as _, State},
};

/// The maximum size of an answer.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The connections and the time that the simulator provides for a server or a client.
pub trait Outside: Send + Sync + 'static {
    /// Sends a request to the server at `address`, and returns the answer. The outcome is [`Outcome::NotAccepted`] if
    /// the request certainly did not arrive, and [`Outcome::Unknown`] if there is no answer within `patience`.
    fn ask(&self, address: &str, request: Bytes, patience: Duration) -> Ticket<Bytes>;

    /// Returns a future that is ready after `length`.
    fn pause(&self, length: Duration) -> Later<'static, ()>;

    /// Returns the time since some fixed moment.
    fn now(&self) -> Duration;

    /// Returns the time of the machine's clock, in milliseconds since 1970.
    fn clock_ms(&self) -> u64;

    /// Returns a new random number.
    fn random(&self) -> u64;

    /// Returns the id of the cluster whose node has tried to connect to this server as one of its members, if there is
    /// one.
    fn claimed_by(&self) -> Option<u64>;

    /// Sets the address of a node.
    fn set_peer(&self, node: NodeId, address: &str);

    /// Refuses messages from a node.
    fn refuse_peer(&self, node: NodeId);

    /// Notes that the server's cluster is the successor of `cluster`, whose nodes are told so when they connect.
    fn succeed(&self, cluster: u64);
}

/// Tells the caller that its request did not arrive.
pub fn refuse(completion: Completion<Bytes>) {
    completion.complete(Outcome::refused(RefusalReason::Unreachable, None));
}

/// Returns the stage of a server from its file `identity`. `None` if the server has not committed itself to a cluster.
#[must_use]
pub fn stage(identity: &[u8]) -> Option<&'static str> {
    match decode(identity, Path::new("identity")).ok()?.stage {
        Stage::New => None,
        Stage::Bound(_) => Some("bound"),
        Stage::Member { .. } => Some("member"),
        Stage::Removed => Some("removed"),
    }
}

/// Returns the user's state in a node's state machine.
#[must_use]
pub fn state_of<R: State>(machine: &Machine<R>) -> &R::View {
    machine.state_machine().state()
}

struct Simulated(Arc<dyn Outside>);

impl Surroundings for Simulated {
    fn ask<'a>(
        &'a self,
        address: &'a str,
        request: &'a Request,
        patience: Duration,
    ) -> Later<'a, Result<Answer, AskError>> {
        Box::pin(async move {
            match self.0.ask(address, codec::encode(request)?, patience).await {
                Outcome::Applied(answer) => Ok(codec::decode(&answer)?),
                Outcome::NotAccepted(_) => {
                    Err(DialError::Unanswered(io::ErrorKind::ConnectionRefused.into()).into())
                }
                Outcome::Unknown(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
            }
        })
    }

    fn pause(&self, length: Duration) -> Later<'static, ()> {
        self.0.pause(length)
    }

    fn now(&self) -> Duration {
        self.0.now()
    }

    fn clock_ms(&self) -> u64 {
        self.0.clock_ms()
    }
}

impl Peers for Simulated {
    fn set_peer(&self, node: NodeId, address: &str) {
        self.0.set_peer(node, address);
    }

    fn refuse_peer(&self, node: NodeId) {
        self.0.refuse_peer(node);
    }

    fn succeed(&self, cluster: u64) {
        self.0.succeed(cluster);
    }
}

/// How a new server becomes a member of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Way {
    /// It creates a cluster with the servers at these addresses, which include its own.
    Found(Vec<String>),
    /// It joins with the help of one of these servers. If there are none, it waits until a member adds it.
    Join(Vec<String>),
}

/// Answers the requests to a server.
#[derive(Clone)]
pub struct Door(Arc<AnswerTo>);

type AnswerTo = dyn Fn(&[u8]) -> Pending + Send + Sync;

impl Door {
    /// Returns the answer to a request.
    #[must_use]
    pub fn answer(&self, request: &[u8]) -> Later<'static, Bytes> {
        match (self.0)(request) {
            Pending::Known(answer) => Box::pin(ready(answer.unwrap_or_default())),
            Pending::Later(answer) | Pending::Large(answer) | Pending::Waits(answer) => answer,
        }
    }

    /// Returns the door of a server that does not belong to a cluster yet.
    fn of_newcomer(answering: Arc<Answering>, outside: Arc<dyn Outside>) -> Self {
        Self(Arc::new(move |request| {
            let reply = |request| answering.reply(request, outside.clock_ms());
            say(&codec::decode(request).map_or(Answer::NotUnderstood, reply)).into()
        }))
    }
}

/// A server whose process was just started.
pub struct Arrival(DataDirectory);

impl Arrival {
    /// Opens the server's directory. If it is new, it gets the number `store`, and `clock_ms` as its time of creation.
    ///
    /// # Errors
    /// [`ServerError`], like [`ServerBuilder::start`](super::ServerBuilder::start).
    pub fn open(
        files: Arc<dyn FileSystem>,
        path: PathBuf,
        store: u64,
        clock_ms: u64,
    ) -> Result<Self, ServerError> {
        let new = || Ok(Record { store, created_ms: clock_ms, stage: Stage::New });
        DataDirectory::open_in(files, path, new).map(Self)
    }

    /// Returns the random number that identifies the server's directory.
    #[must_use]
    pub fn store(&self) -> u64 {
        self.0.record().store
    }

    /// Waits until the server belongs to a cluster. Its program supports the state up to version `known`. Calls `open`
    /// with the door that answers requests meanwhile.
    ///
    /// # Errors
    /// [`ServerError`], like [`ServerBuilder::start`](super::ServerBuilder::start).
    pub async fn enter(
        mut self,
        address: String,
        way: Way,
        takes_over: bool,
        known: u32,
        outside: Arc<dyn Outside>,
        open: impl FnOnce(Door) + Send,
    ) -> Result<Admitted, ServerError> {
        let admission = match self.0.record().stage.clone() {
            Stage::Member { admission, .. } => admission,
            Stage::Removed => return Err(ServerError::Removed),
            Stage::New | Stage::Bound(_) => {
                let (founders, members) = match way {
                    Way::Found(addresses) => (founders(&addresses, &address)?, Vec::new()),
                    Way::Join(members) => (BTreeSet::new(), members),
                };
                let answering = Answering::new(self.0.record().store, known);
                open(Door::of_newcomer(Arc::clone(&answering), Arc::clone(&outside)));
                let listens_for = if founders.len() == 1 {
                    Duration::ZERO
                } else {
                    TcpOptions::default().max_back_off.mul_f64(1.25)
                };
                let mut lobby = Lobby {
                    directory: &mut self.0,
                    address,
                    surroundings: &Simulated(Arc::clone(&outside)),
                    answering,
                    claimed_by: &|| outside.claimed_by(),
                    listens_for,
                    timeout: None,
                    logger: &Logger::root(Discard, o!()),
                };
                let admission = lobby.enter(founders, &members, takes_over).await?;
                self.0.enter(Stage::Member { admission: admission.clone(), log: None })?;
                admission
            }
        };
        Ok(Admitted { directory: self.0, admission })
    }
}

/// A server that belongs to a cluster, but whose node is not running yet.
pub struct Admitted {
    directory: DataDirectory,
    admission: Admission,
}

/// The addresses of the other servers, as far as a server knows them.
pub struct Book(Arc<AddressBook>);

impl Admitted {
    /// Returns the id of the server's cluster.
    #[must_use]
    pub fn cluster(&self) -> u64 {
        self.admission.founders.cluster()
    }

    /// Returns the server's node id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.admission.node()
    }

    /// Returns the random number that identifies the server's directory.
    #[must_use]
    pub fn store(&self) -> u64 {
        self.directory.record().store
    }

    /// Returns the numbers of the directories of the founders.
    #[must_use]
    pub fn founding_stores(&self) -> BTreeSet<u64> {
        self.admission.founders.nodes().map(|(_, founder)| founder.store).collect()
    }

    /// Returns the membership with which the cluster began.
    #[must_use]
    pub fn founders(&self) -> Membership {
        self.admission.founders.membership()
    }

    /// Returns the state machine of the server's node, with the initial state `state`. The program supports the state
    /// up to version `known`.
    ///
    /// # Errors
    /// [`ServerError`] if the program is too old, or if a state on disk cannot be opened.
    pub fn machine<R: State>(
        &self,
        state: R,
        known: u32,
        outside: Arc<dyn Outside>,
    ) -> Result<(Machine<R>, Book), ServerError> {
        let versions = self.directory.versions()?;
        versions.begin_replica(GroupId::MAIN, known)?;
        let Admission { founders, addresses, .. } = &self.admission;
        let (node, first) = (self.node(), Directory::founded_by(founders));
        let others = addresses.clone().into_iter().filter(|(id, _)| *id != node.0).collect();
        let book = AddressBook::new(node, first.clone(), &others, Some(Arc::new(Simulated(outside))));
        let book = Arc::new(book.with_versions(versions));
        let place = self.directory.states().place(GroupId::MAIN, node);
        let state_machine = R::Machine::begin(state, place).map_err(StartError::State)?;
        let replica = Replica::new(state_machine, first, Arc::clone(&book));
        Ok((Sessions::new(replica), Book(book)))
    }

    /// Completes the start of the server, after its node was started with the log that has this id. Returns the server
    /// and the future of its keeper, which ends if the server is removed.
    ///
    /// # Errors
    /// [`ServerError`] if the log does not belong to this server.
    pub fn begin<R: State>(
        mut self,
        handle: Handle<Machine<R>>,
        Book(book): Book,
        log: u64,
        address: String,
        outside: Arc<dyn Outside>,
    ) -> Result<(Resident, impl Future<Output = ()> + 'static), ServerError> {
        note_log(&mut self.directory, log)?;
        let (founders, node) = (self.admission.founders.clone(), self.node());
        let surroundings = Arc::new(Simulated(Arc::clone(&outside)));
        let operator = Arc::new(Operator { main: Arc::new(handle), book, founders, surroundings });
        let logger = Logger::root(Discard, o!());
        let mut keeper = Keeper::new(Arc::clone(&operator), self.directory, node, address, logger);
        let member = Member {
            groups: None,
            operator: Arc::clone(&operator),
            skipped: BTreeSet::new(),
            instructions: Instructions::default(),
            max_bytes: ANSWER_BYTES_MAX,
        };
        let keep = async move {
            while keeper.round().await {
                outside.pause(ROUND).await;
            }
        };
        let door = Door(Arc::new(move |request: &[u8]| member.answer(request)));
        Ok((Resident { operator, door, node }, keep))
    }
}

/// An operation that is in progress.
pub type Operating = Pin<Box<dyn Future<Output = Result<(), OperationError>>>>;

/// A server that belongs to a cluster.
pub struct Resident {
    operator: Arc<Operator>,
    door: Door,
    node: NodeId,
}

impl Resident {
    /// Returns the server's node id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the door that answers requests.
    #[must_use]
    pub fn door(&self) -> Door {
        self.door.clone()
    }

    /// Returns the addresses of the cluster's members, as far as this server knows them.
    #[must_use]
    pub fn members(&self) -> BTreeMap<NodeId, String> {
        let directory = self.operator.book.directory();
        let members = directory.listings().filter(|(_, listing)| listing.standing == Standing::Member);
        members.map(|(node, listing)| (node, listing.address.clone())).collect()
    }

    /// Returns whether the server would still know these addresses after a crash.
    #[must_use]
    pub fn keeps_addresses(&self) -> bool {
        self.operator.book.is_kept()
    }

    /// Like [`Server::add`](super::Server::add).
    #[must_use]
    pub fn add(&self, new: String) -> Operating {
        let operator = Arc::clone(&self.operator);
        Box::pin(async move { operator.add(&new).await })
    }

    /// Like [`Server::remove`](super::Server::remove).
    #[must_use]
    pub fn remove(&self, old: String) -> Operating {
        let operator = Arc::clone(&self.operator);
        Box::pin(async move { operator.remove(operator.find(&old).await?).await })
    }

    /// Like [`Server::replace`](super::Server::replace).
    #[must_use]
    pub fn replace(&self, old: String, new: String) -> Operating {
        let operator = Arc::clone(&self.operator);
        Box::pin(async move { operator.replace(&old, &new).await })
    }

    /// Like [`Server::transfer`](super::Server::transfer).
    #[must_use]
    pub fn transfer(&self, to: String) -> Operating {
        let operator = Arc::clone(&self.operator);
        Box::pin(async move { operator.transfer(operator.find(&to).await?).await })
    }
}
