//! Sends one request to a group, and checks its reply.

use std::{
    any::Any,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use quorate::{
    Consistency,
    client::{CallError, Pending},
    internals::env::Instant,
};

use super::describe::describe;
use crate::{
    commands::{Command, Query, View},
    context::{Context, name_of, names},
    counts::Count,
    history::{MONOTONIC_READS, OrderedRead, Submission, TimeSample, check_rules},
    os,
    servers::handle::{Handle, RemoteClient, Request},
    trace::RecordKind,
    violation::{BrokenGuarantee, ensure},
};

const OWN_CLUSTER: &str = "client cluster affinity";
const TIMERS: &str = "timer accuracy";

/// If nothing fails, a waiting client must be notified of a change within this time. A client that only
/// polled would be slower.
const NOTIFICATION_MAX: Duration = Duration::from_secs(1);

const LEASE: Duration = Duration::from_millis(400);

/// A lease that is long enough for its group to quiesce before it expires.
const LONG_LEASE: Duration = Duration::from_secs(3);

/// The time after which a lease must have expired, if its group has a leader.
const LEASE_MAX: Duration = Duration::from_secs(15);

/// Identifies a client. A local client has one instance per server process, and `host` identifies the
/// instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientId {
    pub number: usize,
    pub host: Option<usize>,
}

/// A client operation on a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Call,
    /// Sends a command that is rejected until state machine version 2 is active.
    CallV2,
    Query(Consistency),
    /// Sends a command, then a sequential query as soon as the command completes.
    ReadOwnWrite,
    Read,
    WaitUntil,
    Watch,
}

/// A client's handle to one group. Several threads may use clones of it.
#[derive(Clone)]
pub struct Caller {
    pub context: Context,
    pub id: ClientId,
    pub group: usize,
    /// The [incarnation](crate::context::GroupState::incarnation) of the group that the handle
    /// targets.
    pub incarnation: u64,
    pub handle: Arc<dyn Handle>,
    /// The client to which a remote handle belongs.
    pub client: Option<RemoteClient>,
    /// The number of addresses that the client was configured with.
    pub given: usize,
    /// The highest position in any reply to this handle, excluding local reads.
    pub seen: Arc<Mutex<u64>>,
    /// Set by the first reply, which binds the handle to the responding group. Also set when a local read
    /// starts, because a removed group may still serve that read after the caller gives up.
    pub may_have_reply: Arc<OnceLock<()>>,
    /// Identifies the handle in the history: the number of its first command.
    pub first_command: Arc<OnceLock<u64>>,
    pub is_ordered: bool,
    pub timeout: Duration,
}

/// The state captured when a request started.
pub(crate) struct Before {
    time: Duration,
    /// The start time on the client's clock, which may be skewed.
    pub(super) instant: Instant,
    pub(crate) cluster: Option<u64>,
    latest: u64,
    seen: u64,
    /// The number of commands that had been submitted to the handle.
    submissions: usize,
}

/// A sent request whose result has not been checked yet.
pub struct Outstanding {
    request: Request,
    before: Before,
    pub pending: Pending<View>,
}

impl Caller {
    pub fn execute(&self, operation: Operation) -> Result<View, CallError> {
        let number = self.next_number();
        // An on-disk state machine cannot be sent to another process, so closures require a local replica.
        let has_closures = !self.context.is_on_disk() || (self.client.is_none() && self.group == 0);
        match operation {
            Operation::Call => self.send(Request::Call(Command::Append(number))),
            Operation::CallV2 => self.send(Request::Call(Command::AppendV2(number))),
            Operation::Query(consistency) => self.send(Request::Query(consistency, Query::Get)),
            Operation::ReadOwnWrite => self
                .execute(Operation::Call)
                .and_then(|_| self.execute(Operation::Query(Consistency::Sequential))),
            Operation::Read if has_closures => self.send(Request::Read),
            Operation::WaitUntil if has_closures => {
                let position = self.execute(Operation::Call)?.position;
                match self.send(Request::WaitUntil(position)) {
                    // `check_error` has verified that the replica may be absent.
                    Err(CallError::NoLocalReplica) => {
                        self.execute(Operation::Query(Consistency::Linearizable))
                    }
                    result => result,
                }
            }
            Operation::Read | Operation::WaitUntil => {
                self.send(Request::Query(Consistency::Linearizable, Query::Get))
            }
            Operation::Watch => self.watch().map(|(view, _)| view),
        }
    }

    /// See [`Group::ordered`](quorate::Group::ordered).
    pub fn ordered(&self) -> Self {
        Self {
            handle: self.handle.ordered(),
            first_command: Arc::default(),
            is_ordered: true,
            ..self.clone()
        }
    }

    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the number of commands that have been submitted to the handle.
    fn submissions(&self) -> usize {
        let Some(handle) = self.first_command.get() else { return 0 };
        self.context.lock().groups[self.group].history.submissions.get(handle).map_or(0, Vec::len)
    }

    /// Runs `submit`, and records that it passes the command `number` to the handle.
    fn record_submission<T>(&self, number: Option<u64>, submit: impl FnOnce() -> T) -> T {
        let Some(number) = number else { return submit() };
        let handle = *self.first_command.get_or_init(|| number);
        let earlier = self.submissions();
        let submitted = submit();
        let mut shared = self.context.lock();
        let submissions = shared.groups[self.group].history.submissions.entry(handle).or_default();
        // The history starts anew if the group is recreated.
        submissions.push(Submission { number, earlier: earlier.min(submissions.len()) });
        submitted
    }

    pub fn append(&self) -> Result<View, CallError> {
        self.execute(Operation::Call)
    }

    /// Sends commands sequentially, each with the given timeout, until one fails.
    pub(crate) fn append_until_error(&self, timeout: Duration) -> Result<View, CallError> {
        let caller = self.with_timeout(timeout);
        loop {
            caller.append()?;
        }
    }

    /// Sends a command that is not part of the history.
    pub fn send_unchecked(&self, command: Command) -> Result<View, CallError> {
        self.handle.send(Request::Call(command), Duration::from_secs(10))
    }

    /// Blocks in `call` with a command that is not part of the history.
    pub fn call_unchecked(&self, command: Command) -> Result<View, CallError> {
        self.handle.call(command, self.timeout)
    }

    /// Sends a command without waiting for its reply.
    pub fn call_async(&self) -> Box<dyn Any + Send> {
        let number = self.next_number();
        self.record_submission(Some(number), || self.handle.call_async(Command::Append(number)))
    }

    /// Checks that a waiting client is notified promptly. No fault may occur during the check.
    pub(super) fn check_notification(&self) -> Result<View, CallError> {
        let (view, delay) = self.watch()?;
        self.report(ensure(delay <= NOTIFICATION_MAX, "prompt notification", || {
            format!("a waiting client was notified of a change only after {delay:?}")
        }));
        Ok(view)
    }

    /// Takes a lease, and checks that it expires without another command being sent, but not prematurely.
    pub(super) fn check_lease(&self) -> Result<View, CallError> {
        let sent = self.context.now();
        self.send(Request::Call(Command::Lease(self.next_number(), LEASE)))?;
        let granted = self.context.now();
        loop {
            let view = self.send(Request::Query(Consistency::Linearizable, Query::Get))?;
            let now = self.context.now();
            if !view.has_lease || now > granted + LEASE_MAX {
                let is_punctual = !view.has_lease && now + Duration::from_millis(2) >= sent + LEASE;
                self.report(ensure(is_punctual, TIMERS, || {
                    let state = if view.has_lease { "has not expired" } else { "expired" };
                    format!("a lease of {LEASE:?} {state} after {:?}", now.saturating_sub(sent))
                }));
                return Ok(view);
            }
            os::sleep(LEASE * 2 / 3);
        }
    }

    /// Takes a lease, and checks that it expires on time in an idle group. The leader must not change
    /// meanwhile.
    pub(crate) fn check_long_lease(&self) -> Result<View, CallError> {
        self.send(Request::Call(Command::Lease(self.next_number(), LONG_LEASE)))?;
        os::sleep(LONG_LEASE + Duration::from_secs(1));
        let view = self.send(Request::Query(Consistency::Linearizable, Query::Get))?;
        self.report(ensure(!view.has_lease, TIMERS, || {
            format!("a lease of {LONG_LEASE:?} is still active 1 s past its deadline")
        }));
        Ok(view)
    }

    /// Changes the state while another thread watches it. Returns the watcher's result and its delay relative
    /// to the command's reply.
    fn watch(&self) -> Result<(View, Duration), CallError> {
        let seen = self.execute(Operation::Call)?;
        let watcher = self.clone();
        let watching = os::spawn("watch", move || watcher.send(Request::Watch(seen)));
        os::sleep(Duration::from_millis(100));
        self.execute(Operation::Call)?;
        let changed = self.context.now();
        let view = watching.join().unwrap_or(Err(CallError::TimedOut))?;
        Ok((view, self.context.now().saturating_sub(changed)))
    }

    pub fn next_number(&self) -> u64 {
        self.context.next_number()
    }

    fn cluster_id(&self) -> Option<u64> {
        match &self.client {
            Some(client) => client.cluster_id(),
            None => self.context.lock().cluster,
        }
    }

    /// Sends a request, then waits for its result and checks it.
    pub fn send(&self, request: Request) -> Result<View, CallError> {
        self.wait(self.begin(request)?)
    }

    /// Waits for the result of a request, and checks it.
    pub fn wait(&self, mut request: Outstanding) -> Result<View, CallError> {
        let result = request.pending.wait(self.timeout);
        self.end(&request, &result);
        result
    }

    /// Sends a request. Fails if this application version does not support the request.
    pub fn begin(&self, request: Request) -> Result<Outstanding, CallError> {
        let cluster = self.cluster_id();
        let seen = *self.seen.lock();
        let before = Before {
            time: self.context.now(),
            instant: Instant::now(),
            cluster,
            seen,
            submissions: self.submissions(),
            latest: self.context.lock().groups[self.group].history.latest,
        };
        self.trace(None, || describe(self.group, &request, None));
        if matches!(
            request,
            Request::Query(Consistency::Local, _) | Request::WatchQuery(Consistency::Local, _)
        ) {
            self.may_have_reply.get_or_init(|| ());
        }
        let pending =
            self.record_submission(request.command_number(), || self.handle.begin(request.clone()))?;
        Ok(Outstanding { request, before, pending })
    }

    /// Checks the result of a request.
    pub fn end(&self, outstanding: &Outstanding, result: &Result<View, CallError>) {
        let Outstanding { request, before, .. } = outstanding;
        let is_command = matches!(request, Request::Call(_));
        let outcome = match result {
            Ok(_) => "done",
            Err(error) if error.may_have_taken_effect() => "unknown",
            Err(_) => "rejected",
        };
        self.trace(Some((is_command, outcome)), || match result {
            Ok(view) => describe(self.group, request, Some(view)),
            Err(error) => format!("{} -> {error}", describe(self.group, request, None)),
        });
        let checked = match result {
            Ok(view) => {
                self.may_have_reply.get_or_init(|| ());
                self.on_reply(request, before, view)
            }
            Err(error) => {
                self.on_error(request, error);
                self.check_error(request, before, error)
            }
        };
        self.report(checked.map_err(|broken| BrokenGuarantee {
            message: format!("{request:?} of client {}: {}", self.id.number, broken.message),
            ..broken
        }));
    }

    fn on_error(&self, request: &Request, error: &CallError) {
        let mut shared = self.context.lock();
        match request {
            Request::Call(_) if error.may_have_taken_effect() => {
                shared.counts.count(Count::CommandsUnknown);
            }
            Request::Call(command) => {
                shared.counts.count(Count::CommandsRejected);
                let state = &mut shared.groups[self.group];
                if let Some(number) = command.number()
                    && state.incarnation == self.incarnation
                {
                    state.history.rejected.insert(number);
                }
            }
            _ => shared.counts.count(Count::ReadsRejected),
        }
    }

    fn on_reply(&self, request: &Request, before: &Before, view: &View) -> Result<(), BrokenGuarantee> {
        let cluster = self.cluster_id();
        ensure(
            self.client.is_none() || before.cluster.is_none() || before.cluster == cluster,
            OWN_CLUSTER,
            || "the client has changed its cluster".into(),
        )?;
        let now = self.context.now();
        let mut shared = self.context.lock();
        if view.is_foreign {
            // A client without a cluster ID binds to the first cluster that responds.
            return ensure(before.cluster.is_none() || before.cluster != shared.cluster, OWN_CLUSTER, || {
                "a different cluster responded".into()
            });
        }
        check_rules(view)?;
        // The history does not cover an earlier group or cluster, or a cluster that only tests a backup.
        if shared.groups[self.group].incarnation != self.incarnation
            || cluster.is_none()
            || cluster != shared.cluster
        {
            return Ok(());
        }
        shared.counts.count(match request {
            Request::Call(_) => Count::Commands,
            Request::Query(Consistency::Local | Consistency::Sequential, _)
            | Request::WatchQuery(Consistency::Local, _) => Count::ReadsLocal,
            Request::Query(Consistency::Lease, _) if self.context.plan.nodes.lease_reads => Count::ReadsLease,
            Request::Watch(_) | Request::SlowWatch(_) | Request::WatchQuery(..) | Request::WaitUntil(_) => {
                Count::ChangesDelivered
            }
            Request::Query(..) | Request::Read => Count::ReadsLinearizable,
        });
        let history = &mut shared.groups[self.group].history;
        history.ordered_reads.extend(self.ordered_read(request, before, view));
        let at_least = |least: u64| {
            ensure(view.position >= least, MONOTONIC_READS, || {
                format!("the reply reflects {} commands, but the client already saw {least}", view.position)
            })
        };
        match request {
            Request::Query(Consistency::Local | Consistency::AtLeast(_), _)
            | Request::WatchQuery(Consistency::Local | Consistency::AtLeast(_), _) => {
                return history.on_view(view);
            }
            Request::Query(Consistency::Sequential, _) | Request::WatchQuery(Consistency::Sequential, _) => {
                at_least(before.seen).and_then(|()| history.on_view(view))?;
            }
            Request::Watch(seen) => {
                ensure(view != seen, MONOTONIC_READS, || "the watch returned an unchanged state".into())?;
                at_least(seen.position.min(before.seen)).and_then(|()| history.on_view(view))?;
            }
            Request::Call(command) => {
                history.on_linearizable(view, before.latest + 1)?;
                history.on_acknowledged(command.number().unwrap_or_default(), view);
                if self.context.plan.has_true_clocks() {
                    let sample = TimeSample { time: view.time, sent: before.time, answered: now };
                    history.on_time_sample(sample)?;
                }
            }
            _ => history.on_linearizable(view, before.latest)?,
        }
        let mut seen = self.seen.lock();
        *seen = view.position.max(*seen);
        Ok(())
    }

    /// Returns the history's record of a reply, if it answers a read that follows commands on an ordered handle.
    fn ordered_read(&self, request: &Request, before: &Before, view: &View) -> Option<OrderedRead> {
        if !self.is_ordered || !matches!(request, Request::Query(..) | Request::Read) {
            return None;
        }
        let handle = *self.first_command.get()?;
        Some(OrderedRead { handle, earlier: before.submissions, position: view.position })
    }

    pub fn report(&self, result: Result<(), BrokenGuarantee>) {
        self.context.report(self.group, result);
    }

    /// Traces the start or completion of a request. On completion, `end` holds a flag that is true for
    /// commands, and the outcome keyword that the trace page parses.
    fn trace(&self, end: Option<(bool, &str)>, text: impl FnOnce() -> String) {
        let keeps_records = self.context.lock().trace.keeps_records();
        let text = if keeps_records {
            let end = match end {
                Some((true, outcome)) => format!("command {outcome}: "),
                Some((false, outcome)) => format!("query {outcome}: "),
                None => String::new(),
            };
            let place = self.id.host.map_or(String::new(), |host| format!("on {}, ", names::server(host)));
            let group = if self.group == 0 { String::new() } else { format!("in {}, ", name_of(self.group)) };
            format!("{end}{place}{group}{}", text())
        } else {
            String::new()
        };
        self.context.record(None, RecordKind::Client { client: self.id.number, text });
    }
}
