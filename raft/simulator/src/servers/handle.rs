//! A handle to a group that hides the type of its state machine, and whether it is local or remote.

use std::{any::Any, sync::Arc, time::Duration};

use quorate::{
    Change, Client, Consistency, FeedError, Group, GroupId, LocalGroup,
    client::{CallError, GroupLeadership, Pending},
    node::{NodeStatus, StopReason},
    state::State,
};

use crate::{
    commands::{Command, Known, LATEST, Query, View},
    ledger::{Contents, Ledger},
};

/// A request to a group.
#[derive(Clone, Debug)]
pub enum Request {
    Call(Command),
    Query(Consistency, Query),
    /// Reads with a closure.
    Read,
    /// Waits until at least this many commands have been applied, using a closure as the condition.
    WaitUntil(u64),
    /// Waits until the state machine's view differs from the given one.
    Watch(View),
    /// Like `Watch`, but uses [`Query::SlowGet`].
    SlowWatch(View),
    /// Waits until the answer to the query is not the empty view.
    WatchQuery(Consistency, Query),
}

impl Request {
    /// Returns the number of the command that this request sends, if the ledger counts it.
    pub const fn command_number(&self) -> Option<u64> {
        if let Self::Call(command) = self { command.number() } else { None }
    }
}

/// A local or remote handle to a group.
pub trait Handle: Send + Sync {
    /// Sends a request without waiting. Fails if the request is too new for this application version.
    fn begin(&self, request: Request) -> Result<Pending<View>, CallError>;

    fn send(&self, request: Request, timeout: Duration) -> Result<View, CallError> {
        self.begin(request)?.wait(timeout)
    }

    /// Blocks in [`Group::call`].
    fn call(&self, command: Command, timeout: Duration) -> Result<View, CallError>;

    /// Sends a command and returns its type-erased pending result.
    fn call_async(&self, command: Command) -> Box<dyn Any + Send>;

    /// See [`Group::ordered`].
    fn ordered(&self) -> Arc<dyn Handle>;

    fn id(&self) -> Option<GroupId>;

    /// Returns `None` for a remote handle.
    fn leadership(&self) -> Option<GroupLeadership>;

    /// Subscribes to the replica on this server, at whatever state it has.
    fn subscribe(&self) -> Result<Feed, CallError>;

    /// Returns the status of the replica on this server, if there is one.
    fn status(&self) -> Option<NodeStatus>;

    /// Returns the state of the replica on this server. Only its [`View`] is copied, unless `is_complete` is
    /// true.
    fn local_state(&self, is_complete: bool) -> Result<Contents, CallError>;
}

/// The change feed of any kind of ledger.
pub struct Feed {
    /// The state before the first change.
    pub start: Summary,
    pub next: Box<NextChange>,
}

pub type LedgerChange = Change<Ledger<LATEST>>;

/// A feed of any kind of ledger: [`quorate::Feed::next_timeout`].
pub type NextChange = dyn FnMut(Duration) -> Result<Option<LedgerChange>, FeedError> + Send;

/// The part of a ledger that determines the digests in its replies.
pub struct Summary {
    pub seed: u64,
    pub view: View,
    pub clock: Duration,
}

/// A ledger of any version, in memory or on disk.
pub trait AnyLedger:
    State<
        Command: TryFrom<Command> + Into<Command> + Send,
        Reply = View,
        Query: TryFrom<Query>,
        Answer = View,
        View: AsRef<Contents>,
    > + Clone
{
}

impl<
    S: State<
            Command: TryFrom<Command> + Into<Command> + Send,
            Reply = View,
            Query: TryFrom<Query>,
            Answer = View,
            View: AsRef<Contents>,
        > + Clone,
> AnyLedger for S
{
}

pub(crate) type RemoteClient = Client<Ledger<LATEST>>;

/// Returns a handle to the named group, or to the main group if `name` is `None`.
pub fn remote_group(client: &RemoteClient, name: Option<String>) -> Arc<dyn Handle> {
    let group = name.map_or_else(|| Group::clone(client), |name| client.group(name));
    Arc::new(TypedHandle { group, local: None })
}

/// Converts a command or query. Fails if it is too new for this application version.
fn known<T>(request: impl TryInto<T>) -> Result<T, CallError> {
    request.try_into().map_err(|_| CallError::TypeMismatch)
}

fn view(ledger: &impl AsRef<Contents>) -> View {
    ledger.as_ref().view.clone()
}

struct TypedHandle<S> {
    group: Group<S>,
    /// `group` as a local handle, or `None` for a remote client.
    local: Option<LocalGroup<S>>,
}

pub(super) fn local_handle<S: AnyLedger>(local: LocalGroup<S>) -> Arc<dyn Handle> {
    Arc::new(TypedHandle { group: Group::clone(&local), local: Some(local) })
}

impl<S: AnyLedger> Handle for TypedHandle<S> {
    fn begin(&self, request: Request) -> Result<Pending<View>, CallError> {
        let in_background = match &request {
            Request::Query(_, query) => *query == Query::BackgroundGet,
            Request::Read => true,
            Request::WaitUntil(position) | Request::Watch(View { position, .. }) => position % 2 == 0,
            Request::Call(_) | Request::SlowWatch(_) | Request::WatchQuery(..) => false,
        };
        let group = if in_background { self.group.with_background_reads() } else { self.group.clone() };
        let group = if matches!(request, Request::Read) { group.with_follower_reads() } else { group };
        Ok(match request {
            Request::Call(command) => group.call_async(known::<S::Command>(command)?),
            Request::Query(consistency, query) => {
                group.with_consistency(consistency).query_async(known::<S::Query>(query)?)
            }
            Request::Read => group.read_async(view),
            Request::WaitUntil(least) => {
                // A remote handle has no `wait_until`. The position is already committed, so a linearizable
                // read sees it.
                let Some(local) = &self.local else { return Ok(group.read_async(view)) };
                let local = if in_background { local.with_background_reads() } else { local.clone() };
                local.wait_until_async(move |state| Some(view(state)).filter(|view| view.position >= least))
            }
            Request::WatchQuery(consistency, query) => {
                group.with_consistency(consistency).watch_async(known::<S::Query>(query)?, &View::default())
            }
            Request::SlowWatch(seen) => group.watch_async(known::<S::Query>(Query::SlowGet)?, &seen),
            Request::Watch(seen) => group.watch_async(known::<S::Query>(Query::Get)?, &seen),
        })
    }

    fn call(&self, command: Command, timeout: Duration) -> Result<View, CallError> {
        self.group.with_timeout(timeout).call(known::<S::Command>(command)?)
    }

    fn call_async(&self, command: Command) -> Box<dyn Any + Send> {
        Box::new(known::<S::Command>(command).map(|command| self.group.call_async(command)))
    }

    fn ordered(&self) -> Arc<dyn Handle> {
        match &self.local {
            Some(local) => local_handle(local.ordered()),
            None => Arc::new(Self { group: self.group.ordered(), local: None }),
        }
    }

    fn id(&self) -> Option<GroupId> {
        self.group.group_id()
    }

    fn leadership(&self) -> Option<GroupLeadership> {
        self.local.as_ref().map(LocalGroup::leadership)
    }

    fn subscribe(&self) -> Result<Feed, CallError> {
        let local =
            self.local.as_ref().ok_or(CallError::NoLocalReplica)?.with_consistency(Consistency::Local);
        let (start, mut feed) = local.subscribe(|state| {
            let contents: &Contents = state.as_ref();
            Summary { seed: contents.seed, view: contents.view.clone(), clock: contents.clock }
        })?;
        Ok(Feed { start, next: Box::new(move |timeout| Ok(feed.next_timeout(timeout)?.map(erase))) })
    }

    fn status(&self) -> Option<NodeStatus> {
        // A restarting replica reports a stale status.
        self.local.as_ref()?.status().filter(|status| !matches!(status.stopped, Some(StopReason::Requested)))
    }

    fn local_state(&self, is_complete: bool) -> Result<Contents, CallError> {
        self.group.with_consistency(Consistency::Local).read(move |state| {
            if is_complete { state.as_ref().clone() } else { Contents::of_view(view(state)) }
        })
    }
}

fn erase<S: State<Command: Into<Command>, Reply = View>>(change: Change<S>) -> LedgerChange {
    match change {
        Change::Applied { index, command, reply } => {
            Change::Applied { index, command: Known(command.into()), reply }
        }
        Change::TimeAdvanced { index, passed } => Change::TimeAdvanced { index, passed },
        Change::VersionBegan { index, version } => Change::VersionBegan { index, version },
        Change::EpochBegan { index, epoch } => Change::EpochBegan { index, epoch },
        _ => Change::Gap,
    }
}
