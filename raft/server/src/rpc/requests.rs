//! The requests of one connection that are in progress.
//!
//! A request is [charged](super::admission) before it is read, and its response until it is sent. In between,
//! it waits for its turn in a lane. Each response is sent as soon as it is ready, so a slow request delays no
//! other one.

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;

use super::{
    admission::{Account, AdmissionControl, Charge, LaneId, Lanes, Permit, RequestKind},
    group_service::HEAD_BYTES,
};
use crate::{
    group::GroupId,
    protocol::{self, BATCH_BYTES, Request, Response, batch_len, reply_size},
    task::{BoxFuture, TaskSet},
    tcp::internals::frame::{self, Kind},
};

/// The memory that a request in progress needs besides its own bytes.
const REQUEST_OVERHEAD: usize = 2 << 10;

/// No further response is produced until this number of bytes has been sent.
const OUTPUT_BYTES: usize = 64 << 10;

/// The number of tasks that are polled before the connection looks at its socket and its clock again.
const POLLS_PER_STEP: usize = 256;

/// Serves requests.
pub(crate) trait Service: Send + Sync {
    /// Responds to a request, either immediately or later. Never blocks.
    fn serve(&self, request: Request) -> NextStep;

    /// See [`ClientAcceptor`](crate::tcp::internals::ClientAcceptor). A server without a cluster has no
    /// predecessors.
    fn knows_predecessors(&self) -> bool {
        true
    }

    /// Returns the addresses of the cluster's servers.
    fn members(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The service of a server that has no cluster yet.
impl<F: Fn(Request) -> Response + Send + Sync> Service for F {
    fn serve(&self, request: Request) -> NextStep {
        NextStep::Ready(self(request))
    }
}

/// The next step of a request.
pub(crate) enum NextStep {
    Ready(Response),
    /// The request waits for a permit of this lane, for this number of commands or reads.
    Queued(LaneId, usize, Work),
    /// The request waits for something that costs nothing, such as a change of the state.
    Waiting(BoxFuture<NextStep>),
    /// A response of a [download](super::downloads), and what follows it.
    Chunk(Response, BoxFuture<NextStep>),
}

/// What a request does when it has its permit.
type Work = Box<dyn FnOnce(Arc<Permit>) -> BoxFuture<NextStep> + Send>;

impl NextStep {
    /// Returns how many commands, reads or checks of a watch the step before this one has served.
    fn served(&self) -> usize {
        match self {
            Self::Ready(Response::Applied(replies)) => replies.len(),
            Self::Ready(Response::Read { results, .. }) => results.len(),
            Self::Waiting(_) => 1,
            Self::Ready(_) | Self::Queued(..) | Self::Chunk(..) => 0,
        }
    }

    /// Serves a [control](RequestKind::Control) request. The future must not begin its work until it is
    /// polled.
    pub(super) fn later(response: impl Future<Output = Response> + Send + 'static) -> Self {
        Self::queued((GroupId::METADATA, RequestKind::Control), 1, |_| async { Self::Ready(response.await) })
    }

    pub(super) fn queued<F: Future<Output = Self> + Send + 'static>(
        lane: LaneId,
        count: usize,
        work: impl FnOnce(Arc<Permit>) -> F + Send + 'static,
    ) -> Self {
        Self::Queued(lane, count, Box::new(|permit| Box::pin(work(permit))))
    }
}

/// What stays the same in all steps of a request.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    /// The id that the client has chosen.
    id: u64,
    is_watch: bool,
}

/// A step that has begun.
struct Task {
    caller: Caller,
    charge: Arc<Charge>,
    permit: Option<Arc<Permit>>,
    future: BoxFuture<NextStep>,
}

impl Future for Task {
    type Output = NextStep;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextStep> {
        self.future.as_mut().poll(context)
    }
}

/// The requests of one connection.
pub(super) struct Requests {
    /// Has the I/O thread serve this connection again.
    waker: Waker,
    /// The size of the largest response.
    max_bytes: usize,
    pub(super) account: Arc<Account>,
    pub(super) lanes: Lanes<(Caller, Work)>,
    /// By their numbers. A client may use an id twice, so that cannot identify them.
    tasks: TaskSet<u64, Task>,
    next_number: u64,
    /// The number of requests without a response.
    unanswered: usize,
    /// How many of these are watches.
    watches: usize,
    /// The frames with the responses that are ready, and their charge.
    output: (Vec<u8>, Charge),
}

impl Requests {
    pub(super) fn new(waker: Waker, control: &Arc<AdmissionControl>, max_bytes: usize) -> Self {
        let account = control.account();
        Self {
            waker,
            max_bytes,
            lanes: Lanes::new(Arc::clone(control)),
            tasks: TaskSet::new(),
            next_number: 0,
            unanswered: 0,
            watches: 0,
            output: (Vec::new(), account.charge(0)),
            account,
        }
    }

    /// Returns whether another response may be produced.
    pub(super) fn has_room(&self) -> bool {
        self.output.0.len() < OUTPUT_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unanswered == 0
    }

    /// Returns whether the client waits for nothing, or only for changes.
    pub(super) fn is_idle(&self) -> bool {
        self.unanswered == self.watches
    }

    /// Returns the charge for a request of this size, if it may be read now.
    pub(super) fn admit(&self, bytes: usize, control: &AdmissionControl) -> Option<Charge> {
        control.admit(&self.account, bytes + REQUEST_OVERHEAD)
    }

    /// Adds the request with this id.
    pub(super) fn add(&mut self, id: u64, charge: Charge, step: NextStep) {
        let is_watch =
            matches!(&step, NextStep::Queued((_, RequestKind::Watch | RequestKind::ForwardedWatch), ..));
        self.unanswered += 1;
        self.watches += usize::from(is_watch);
        self.advance(Caller { id, is_watch }, Arc::new(charge), step);
    }

    /// Adds a response to the output.
    pub(super) fn put(&mut self, id: u64, response: &Response) {
        let start = frame::begin(&mut self.output.0);
        protocol::append(id, response, &mut self.output.0);
        frame::end(&mut self.output.0, start, Kind::Response);
    }

    /// Returns a waker that has the connection run again.
    pub(super) fn connection_waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Has the requests in flight polled again, so that reads can check their timeouts without a timer.
    /// Returns whether there is anything to [poll](Self::poll).
    pub(super) fn tick(&mut self) -> bool {
        self.lanes.tick();
        self.tasks.wake_matching(|task| task.permit.is_some());
        !self.is_empty() || !self.output.0.is_empty()
    }

    /// Begins some requests whose turn it is, and continues some that were woken. Returns whether there were
    /// any.
    pub(super) fn poll(&mut self) -> bool {
        // One large reply fills the output. If replies came first, the replica would get no work until all of
        // them are sent.
        let has_begun = self.poll_tasks(Self::begin_next);
        let has_continued = self.poll_tasks(|requests| requests.tasks.next_due(&requests.waker));
        has_begun || has_continued
    }

    /// Polls some of the tasks whose numbers `next` returns. Returns whether there were any.
    fn poll_tasks(&mut self, next: fn(&mut Self) -> Option<u64>) -> bool {
        let mut polls = 0;
        while polls < POLLS_PER_STEP
            && self.has_room()
            && let Some(number) = next(self)
        {
            polls += 1;
            if let Some((Task { caller, charge, permit, .. }, step)) = self.tasks.poll_task(number) {
                if let Some(permit) = &permit {
                    permit.window.on_served(step.served());
                }
                self.advance(caller, charge, step);
                // The bytes of the reply must not seem to be free when the permit is dropped.
                self.output.1.set(self.output.0.len());
                drop(permit);
            }
        }
        polls > 0
    }

    /// Takes the frames with the responses that are ready, and their charge.
    pub(super) fn take_output(&mut self) -> Option<(Bytes, Charge)> {
        if self.output.0.is_empty() {
            return None;
        }
        let (frames, mut charge) = mem::replace(&mut self.output, (Vec::new(), self.account.charge(0)));
        charge.set(frames.len());
        Some((frames.into(), charge))
    }

    fn advance(&mut self, caller: Caller, charge: Arc<Charge>, step: NextStep) {
        match step {
            NextStep::Ready(response) => self.respond(caller, response),
            NextStep::Queued(lane, count, work) => self.lanes.push(lane, count, (caller, work), charge),
            NextStep::Waiting(future) => {
                self.next_number += 1;
                self.tasks.spawn(self.next_number, Task { caller, charge, permit: None, future });
            }
            NextStep::Chunk(response, next) => {
                self.put(caller.id, &response);

                self.advance(caller, charge, NextStep::Waiting(next));
            }
        }
    }

    /// Begins the next request whose turn it is, and returns the number of its task.
    fn begin_next(&mut self) -> Option<u64> {
        let ((caller, work), permit) = self.lanes.begin()?;
        let future = work(Arc::clone(&permit));
        let charge = Arc::clone(&permit.request);
        self.next_number += 1;
        self.tasks.insert(self.next_number, Task { caller, charge, permit: Some(permit), future });
        Some(self.next_number)
    }

    fn respond(&mut self, caller: Caller, mut response: Response) {
        self.unanswered -= 1;
        self.watches -= usize::from(caller.is_watch);
        if let Response::Applied(replies) = &mut response {
            let max_bytes = self.max_bytes.min(BATCH_BYTES);
            while let count =
                batch_len(replies.iter().map(|reply| reply_size(reply.as_ref()) + HEAD_BYTES), max_bytes)
                && count < replies.len()
            {
                self.put(caller.id, &Response::Partial(replies.drain(..count).collect()));
            }
        }
        self.put(caller.id, &response);
    }
}
