//! Implements the methods of [`SimulatedClient`](crate::typed::SimulatedClient) on the thread of the user's code.
//!
//! That code controls its thread, so probes from the main thread are handled whenever it sends a request or sleeps.

use std::{
    any::TypeId,
    pin::Pin,
    sync::Arc,
    task::{self, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate::{
    CallError, Pending,
    internals::{Waitable, pending},
};

use super::{Client, user_request::SentRequest};
use crate::{
    context::{Context, Shared},
    plan::Plan,
    typed::{ClientThread, Release, UserHandle, UserRequest},
    violation::fail,
    workload::releases,
};

/// How many commands running tasks may send beyond the plan's request limit.
const LAST_TASKS_COMMANDS: u64 = 200;

/// The thread that runs the user's code.
#[derive(Clone)]
pub(super) struct Thread {
    context: Context,
    number: usize,
    /// The client state. Only this thread locks it, but a [`Pending`] must be `Send`.
    client: Arc<Mutex<Client>>,
}

impl Thread {
    pub(super) fn new(client: Client) -> Self {
        Self {
            context: client.context.clone(),
            number: client.id.number,
            client: Arc::new(Mutex::new(client)),
        }
    }

    pub(crate) fn client(&self) -> MutexGuard<'_, Client> {
        self.client
            .try_lock()
            .unwrap_or_else(|| fail("a client and its requests must stay on the client's thread"))
    }

    /// Waits until the user's code may send another request.
    fn take_turn(&self) -> MutexGuard<'_, Client> {
        let mut client = self.client();
        client.wait_for_turn(|shared| may_go_on(&self.context.plan, shared));
        client
    }
}

impl ClientThread for Thread {
    fn number(&self) -> usize {
        self.number
    }

    fn now(&self) -> Duration {
        self.context.now()
    }

    fn sleep(&self, time: Duration) {
        // Some time must pass, or a loop that waits for another client would run forever.
        self.client().next_step = self.now().saturating_add(time.max(Duration::from_micros(100)));
        drop(self.take_turn());
    }

    fn send(
        &self,
        handle: UserHandle,
        request: UserRequest,
        timeout: Option<Duration>,
    ) -> Result<Bytes, CallError> {
        let mut client = self.take_turn();
        let result = client.send_for_user(handle, request, timeout);
        client.pause();
        result
    }

    fn begin(&self, handle: UserHandle, request: UserRequest) -> Pending<Bytes> {
        let mut client = self.take_turn();
        match client.begin_for_user(handle, request) {
            Ok(sent) => pending(UserPending::new(self.clone(), &mut client, sent)),
            Err(error) => pending(error),
        }
    }

    fn new_order(&self) -> u64 {
        self.client().pipelines.new_order()
    }

    fn release_of(&self, group: usize, state: TypeId) -> Option<Release> {
        releases::release_of(group, state)
    }
}

/// Returns whether running tasks may send another command.
pub(super) fn may_go_on(plan: &Plan, shared: &Shared) -> bool {
    shared.requests < plan.clients.requests.saturating_add(LAST_TASKS_COMMANDS)
}

/// A request that the user's code has sent with an `*_async` method.
struct UserPending {
    thread: Thread,
    sent: Arc<Mutex<SentRequest>>,
}

impl UserPending {
    fn new(thread: Thread, client: &mut Client, sent: SentRequest) -> Self {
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
