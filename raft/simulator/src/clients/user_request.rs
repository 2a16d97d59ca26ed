//! Sends the requests of a user's client code, and records them in the workload history (`Story`).

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate::CallError;

use super::{
    Client, POLL,
    caller::{Caller, Outstanding},
    describe::{describe_reply, describe_user_request},
    waiting::wait_while,
};
use crate::{
    commands::{Command, Query, View},
    context::{Context, local, name_of, names},
    os,
    servers::handle::{Handle, Request},
    typed::{Release, UserHandle, UserRequest},
    violation::{BrokenGuarantee, fail},
    workload::{extreme_arguments::ArgumentSeeds, releases},
};

/// The probability, in thousandths, that a call gets a very short timeout.
const IMPATIENT: u32 = 150;

/// A request from the user's code.
pub(crate) struct SentRequest {
    pub(crate) handle: UserHandle,
    user_request: UserRequest,
    /// The handle that the user's code has in mind. `caller` is this handle, or an ordered one that derives from it.
    pub(crate) parent: Arc<Caller>,
    pub(crate) caller: Caller,
    request: Request,
    /// `None` while a watch is [suspended](Pipelines::suspend_watches).
    outstanding: Option<Outstanding>,
    /// The request's event in the workload history.
    event: Option<usize>,
}

/// The handles and requests with which a client's code pipelines.
#[derive(Default)]
pub(crate) struct Pipelines {
    /// The handle of each group, while it has outstanding requests. A client may reconnect at any time, but later
    /// requests must keep to this handle to stay in order.
    pub(crate) in_use: BTreeMap<usize, Weak<Caller>>,
    /// The ordered handles by number, each with its parent.
    ordered: BTreeMap<u64, (Arc<dyn Handle>, Caller)>,
    last_order: u64,
    pub(crate) watches: Vec<Weak<Mutex<SentRequest>>>,
}

impl Pipelines {
    pub(crate) const fn new_order(&mut self) -> u64 {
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
    pub(super) fn send_for_user(
        &mut self,
        handle: UserHandle,
        request: UserRequest,
        timeout: Option<Duration>,
    ) -> Result<Bytes, CallError> {
        let mut sent = self.begin_for_user(handle, request)?;
        sent.caller.timeout = timeout.unwrap_or(sent.caller.timeout);
        let is_impatient = timeout.is_none() && self.random.per_mille(IMPATIENT);
        if is_impatient {
            sent.caller.timeout = Duration::from_millis(1 << self.random.below(9));
        }
        let result = self.await_result(&mut sent);
        sent.finish(result, is_impatient)
    }

    pub(super) fn begin_for_user(
        &mut self,
        handle: UserHandle,
        user_request: UserRequest,
    ) -> Result<SentRequest, CallError> {
        let UserHandle { group, release, order } = handle;
        let context = self.context.clone();
        releases::check_request(group, release, &user_request)
            .map_err(|broken| report_mismatch(&context, group, broken))?;
        let in_use = self.pipelines.in_use.get(&group).and_then(Weak::upgrade);
        let parent = in_use.unwrap_or_else(|| Arc::new(self.wait_for_caller(group)));
        let caller =
            order.map_or_else(|| Caller::clone(&parent), |order| self.pipelines.ordered(order, &parent));
        self.record_request(&user_request);
        let request = ledger_request(&caller, release, user_request.clone())?;
        let sender = match self.id.host {
            Some(host) => format!("the worker on {}", names::server(host)),
            None if release == Release::Earlier => format!("client {} (previous release)", self.id.number),
            None => format!("client {}", self.id.number),
        };
        let event = context.tell(|story, now| {
            let mut text = describe_user_request(group, &request).unwrap_or_default();
            if !context.plan.groups.is_empty() {
                text = format!("{text} in {}", name_of(group));
            }
            story.add_request(now, format!("{sender} {text}"))
        });
        let outstanding = Some(caller.begin(request.clone())?);
        Ok(SentRequest { handle, user_request, parent, caller, request, outstanding, event })
    }

    /// Increments the request count that shrinking uses. For a command, also draws the seed from which
    /// extreme argument values are generated.
    fn record_request(&mut self, request: &UserRequest) {
        let mut shared = self.context.lock();
        if let UserRequest::Call(command) = request {
            local::<ArgumentSeeds>().borrow_mut().by_command.insert(command.clone(), self.random.number());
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
    pub(crate) fn await_result(&mut self, sent: &mut SentRequest) -> Result<View, CallError> {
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
    pub(crate) const fn is_watch(&self) -> bool {
        matches!(self.request, Request::WatchQuery(..))
    }

    /// Returns the request to wait for, restarting a suspended watch.
    pub(crate) fn resume(&mut self) -> Result<&mut Outstanding, CallError> {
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

    pub(crate) fn check(&self, result: Result<View, CallError>) -> Result<View, CallError> {
        if let Some(outstanding) = &self.outstanding {
            self.caller.end(outstanding, &result);
        }
        result
    }

    /// Records a result, and returns the part that is meant for the user's code.
    pub(crate) fn finish(
        &self,
        result: Result<View, CallError>,
        is_impatient: bool,
    ) -> Result<Bytes, CallError> {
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
        releases::check_response(group, release, &self.user_request, &response)
            .map_err(|broken| report_mismatch(context, group, broken))?;
        Ok(response)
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
        UserRequest::Call(command) => match releases::needed_version(group, &command) {
            Ok(version) => Ok(Request::Call(Command::User(caller.next_number(), version, command))),
            Err(broken) => Err(report_mismatch(&caller.context, group, broken)),
        },
        UserRequest::Query { query, consistency } => {
            let version = releases::query_version(group, &query);
            Ok(Request::Query(consistency, Query::GetUser(version, query)))
        }
        UserRequest::Watch { query, seen, consistency, is_change } => {
            releases::register_watch(group, release, is_change);
            let version = releases::query_version(group, &query);
            Ok(Request::WatchQuery(consistency, Query::WatchUser { version, query, seen, group, release }))
        }
    }
}
