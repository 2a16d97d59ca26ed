//! Sends the requests of a user's client code, and records them in the workload history (`Story`).

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Weak},
    task::{self, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::{CallError, internals::Waitable};

use super::{
    Caller, Client, Outstanding, POLL,
    waiting::wait_while,
    workload::{Thread, describe_own, describe_reply},
};
use crate::{
    os,
    servers::{
        api::{Handle, Request},
        ledger::{Command, Query, View},
        names,
        shared::{Context, name_of},
        workload::programs,
    },
    simulation::fail,
    typed::{Release, UserHandle, UserRequest},
    violation::BrokenGuarantee,
};

/// The probability, in thousandths, that a call gets a very short timeout.
const IMPATIENT: u32 = 150;

/// A request from the user's code.
pub(super) struct SentRequest {
    handle: UserHandle,
    own: UserRequest,
    /// The handle that the user's code has in mind. `caller` is this handle, or an ordered one that derives from it.
    parent: Arc<Caller>,
    caller: Caller,
    request: Request,
    /// `None` while a watch is [suspended](Pipelines::suspend_watches).
    outstanding: Option<Outstanding>,
    /// The request's event in the workload history.
    event: Option<usize>,
}

/// The handles and requests with which a client's code pipelines.
#[derive(Default)]
pub(super) struct Pipelines {
    /// The handle of each group, while it has outstanding requests. A client may reconnect at any time, but later
    /// requests must keep to this handle to stay in order.
    in_use: BTreeMap<usize, Weak<Caller>>,
    /// The ordered handles by number, each with its parent.
    ordered: BTreeMap<u64, (Arc<dyn Handle>, Caller)>,
    last_order: u64,
    watches: Vec<Weak<Mutex<SentRequest>>>,
}

impl Pipelines {
    pub(super) const fn new_order(&mut self) -> u64 {
        self.last_order += 1;
        self.last_order
    }

    /// Cancels the outstanding watches, which would keep an idle group from quiescing. Each restarts when the user's
    /// code next waits for it.
    pub(super) fn suspend_watches(&mut self) {
        self.watches.retain(|watch| watch.strong_count() > 0);
        for watch in self.watches.iter().filter_map(Weak::upgrade) {
            // A watch that is being awaited suspends itself.
            if let Some(mut watch) = watch.try_lock() {
                watch.outstanding = None;
            }
        }
    }

    fn ordered(&mut self, number: u64, parent: &Caller) -> Caller {
        match self.ordered.get(&number) {
            Some((known, caller)) if Arc::ptr_eq(known, &parent.handle) => caller.clone(),
            _ => {
                let caller = parent.ordered();
                self.ordered.insert(number, (Arc::clone(&parent.handle), caller.clone()));
                caller
            }
        }
    }
}

impl Client {
    /// Sends a request, and waits for its result. Without a `timeout`, a random one is used.
    pub(super) fn send_own(
        &mut self,
        handle: UserHandle,
        request: UserRequest,
        timeout: Option<Duration>,
    ) -> Result<Bytes, CallError> {
        let mut sent = self.begin_own(handle, request)?;
        sent.caller.timeout = timeout.unwrap_or(sent.caller.timeout);
        let is_impatient = timeout.is_none() && self.random.per_mille(IMPATIENT);
        if is_impatient {
            sent.caller.timeout = Duration::from_millis(1 << self.random.below(9));
        }
        let result = self.await_result(&mut sent);
        sent.finish(result, is_impatient)
    }

    pub(super) fn begin_own(
        &mut self,
        handle: UserHandle,
        own: UserRequest,
    ) -> Result<SentRequest, CallError> {
        let UserHandle { group, release, order } = handle;
        let context = self.context.clone();
        programs::check_request(group, release, &own)
            .map_err(|broken| report_mismatch(&context, group, broken))?;
        let in_use = self.pipelines.in_use.get(&group).and_then(Weak::upgrade);
        let parent = in_use.unwrap_or_else(|| Arc::new(self.wait_for_caller(group)));
        let caller =
            order.map_or_else(|| Caller::clone(&parent), |order| self.pipelines.ordered(order, &parent));
        self.record_request(&own);
        let request = ledger_request(&caller, release, own.clone())?;
        let sender = match self.id.host {
            Some(host) => format!("the worker on {}", names::server(host)),
            None if release == Release::Earlier => format!("client {} (previous release)", self.id.number),
            None => format!("client {}", self.id.number),
        };
        let event = context.tell(|story, now| {
            let mut text = describe_own(group, &request).unwrap_or_default();
            if !context.plan.groups.is_empty() {
                text = format!("{text} in {}", name_of(group));
            }
            story.add_request(now, format!("{sender} {text}"))
        });
        let outstanding = Some(caller.begin(request.clone())?);
        Ok(SentRequest { handle, own, parent, caller, request, outstanding, event })
    }

    /// Increments the request count that shrinking uses. For a command, also draws the seed from which
    /// extreme argument values are generated.
    fn record_request(&mut self, request: &UserRequest) {
        let mut shared = self.context.lock();
        if let UserRequest::Call(command) = request {
            shared.argument_seeds.insert(command.clone(), self.random.number());
        }
        if shared.violation.is_none() {
            shared.trace.activity.requests += 1;
        }
    }

    /// Returns a group's handle. A local client first waits until its server has started the group.
    pub(super) fn wait_for_caller(&mut self, group: usize) -> Caller {
        loop {
            match self.caller(group) {
                Some(caller) => return caller,
                None if self.server.is_some() => os::sleep(POLL),
                None => fail("the group of a workload was removed"),
            }
        }
    }

    /// Waits for the result of a request, and checks it. A long wait must not delay probes.
    fn await_result(&mut self, sent: &mut SentRequest) -> Result<View, CallError> {
        let is_watch = sent.is_watch();
        let timeout = sent.caller.timeout;
        loop {
            let pending = &mut sent.resume()?.pending;
            let result = if is_watch {
                wait_while(pending, timeout, || !self.is_suspended())
            } else if timeout <= self.context.plan.clients.timeout {
                Some(pending.wait(timeout))
            } else {
                wait_while(pending, timeout, || {
                    self.answer_probe();
                    true
                })
            };
            if let Some(result) = result {
                return sent.check(result);
            }
            sent.outstanding = None;
            self.wait_for_turn(|_| true);
        }
    }
}

impl SentRequest {
    const fn is_watch(&self) -> bool {
        matches!(self.request, Request::WatchQuery(..))
    }

    /// Returns the request to wait for, restarting a suspended watch.
    fn resume(&mut self) -> Result<&mut Outstanding, CallError> {
        // Waiting again may retry a rejected command.
        if let Some(number) = self.request.command_number() {
            self.caller.context.lock().groups[self.handle.group].history.rejected.remove(&number);
        }
        let outstanding = match self.outstanding.take() {
            Some(outstanding) => outstanding,
            None => self.caller.begin(self.request.clone())?,
        };
        Ok(self.outstanding.insert(outstanding))
    }

    fn check(&self, result: Result<View, CallError>) -> Result<View, CallError> {
        if let Some(outstanding) = &self.outstanding {
            self.caller.end(outstanding, &result);
        }
        result
    }

    /// Records a result, and returns the part that is meant for the user's code.
    fn finish(&self, result: Result<View, CallError>, is_impatient: bool) -> Result<Bytes, CallError> {
        let UserHandle { group, release, .. } = self.handle;
        let context = &self.caller.context;
        if let Some(event) = self.event {
            let text = match &result {
                Ok(view) => describe_reply(group, &self.request, view),
                Err(error) if is_impatient => {
                    format!("{} (its timeout was {:?})", describe_error(error), self.caller.timeout)
                }
                Err(error) => describe_error(error),
            };
            context.tell(|story, now| story.add_reply(event, now, text));
        }
        let response = result?.user_reply.unwrap_or_default();
        programs::check_response(group, release, &self.own, &response)
            .map_err(|broken| report_mismatch(context, group, broken))?;
        Ok(response)
    }
}

/// A request that the user's code has sent with an `*_async` method.
pub(super) struct UserPending {
    thread: Thread,
    sent: Arc<Mutex<SentRequest>>,
}

impl UserPending {
    pub(super) fn new(thread: Thread, client: &mut Client, sent: SentRequest) -> Self {
        client.pipelines.in_use.insert(sent.handle.group, Arc::downgrade(&sent.parent));
        let is_watch = sent.is_watch();
        let sent = Arc::new(Mutex::new(sent));
        if is_watch {
            client.pipelines.watches.push(Arc::downgrade(&sent));
        }
        Self { thread, sent }
    }
}

impl Waitable<Bytes, CallError> for UserPending {
    fn wait(&mut self, timeout: Duration) -> Result<Bytes, CallError> {
        let mut client = self.thread.client();
        let mut sent = self.sent.lock();
        // Some time must pass, or a loop that waits until the result arrives would run forever.
        sent.caller.timeout = timeout.max(Duration::from_micros(100));
        client.answer_probe();
        let result = client.await_result(&mut sent);
        client.pause();
        sent.finish(result, false)
    }

    fn poll(&mut self, context: &mut task::Context<'_>) -> Poll<Result<Bytes, CallError>> {
        let mut sent = self.sent.lock();
        sent.caller.timeout = Duration::ZERO;
        let result = ready!(Pin::new(&mut sent.resume()?.pending).poll(context));
        Poll::Ready(sent.finish(sent.check(result), false))
    }
}

/// Returns the name of an error. The full message would not fit on one line of the workload history.
fn describe_error(error: &CallError) -> String {
    let text = format!("{error:?}");
    let name = text.split(':').next().unwrap_or_default();
    let effect = if error.may_have_taken_effect() { ", but it may take effect" } else { "" };
    format!("the error `{name}`{effect}")
}

/// Reports that the releases are incompatible. Returns an error to pass to the user's code, which keeps
/// running until the simulation stops.
fn report_mismatch(context: &Context, group: usize, broken: BrokenGuarantee) -> CallError {
    context.report(group, Err(broken));
    CallError::TypeMismatch
}

/// Wraps a request from the user's code in a ledger request.
fn ledger_request(caller: &Caller, release: Release, request: UserRequest) -> Result<Request, CallError> {
    let group = caller.group;
    match request {
        UserRequest::Call(command) => match programs::needed_version(group, &command) {
            Ok(version) => Ok(Request::Call(Command::User(caller.next_number(), version, command))),
            Err(broken) => Err(report_mismatch(&caller.context, group, broken)),
        },
        UserRequest::Query { query, consistency } => {
            let version = programs::query_version(group, &query);
            Ok(Request::Query(consistency, Query::GetUser(version, query)))
        }
        UserRequest::Watch { query, seen, consistency, is_change } => {
            programs::register_watch(group, release, is_change);
            let version = programs::query_version(group, &query);
            Ok(Request::WatchQuery(consistency, Query::WatchUser { version, query, seen, group, release }))
        }
    }
}
