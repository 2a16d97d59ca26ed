//! A connection's in-flight requests.
//!
//! Memory is [charged](super::admission) for a request before it is read, and for its response until it is
//! sent. In between, the request waits for its turn in a lane. Each response is sent as soon as it is ready,
//! so a slow request does not delay others.

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;

use super::admission::{
    AdmissionControl, LaneId, RequestKind,
    lanes::{Lanes, Permit},
    memory::{Account, Charge, Turn},
};
use crate::{
    env::Instant,
    group::GroupId,
    protocol::{self, BATCH_BYTES, Request, Response, batch_len, reply_size},
    task::{BoxFuture, TaskSet},
    tcp::internals::frame::{self, Kind},
};

/// The maximum size of a response, excluding application data.
pub(super) const HEAD_BYTES: usize = 64;

/// The memory overhead per in-flight request, on top of its own size.
const REQUEST_OVERHEAD: usize = 2 << 10;

/// Once this much output is buffered, no more responses are produced until it is sent.
const OUTPUT_BYTES: usize = 64 << 10;

/// The number of tasks to poll before the connection checks its socket and the time again.
const POLLS_PER_STEP: usize = 256;

/// Serves requests.
pub(crate) trait Service: Send + Sync {
    /// Responds to a request, either immediately or later. Never blocks.
    fn serve(&self, request: Request) -> NextStep;

    /// Returns the addresses of the cluster's servers.
    fn members(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Used by a server that does not belong to a cluster yet.
impl<F: Fn(Request) -> Response + Send + Sync> Service for F {
    fn serve(&self, request: Request) -> NextStep {
        NextStep::Ready(self(request))
    }
}

/// The next step of a request.
pub(crate) enum NextStep {
    Ready(Response),
    /// The request is waiting in the given lane for a permit that covers this many commands or reads.
    Queued(LaneId, usize, Work),
    /// The request is waiting for an event, such as a state change, without using a window slot.
    Waiting(BoxFuture<NextStep>),
    /// One [download](super::downloads) response, and the future for the next step.
    Chunk(Response, BoxFuture<NextStep>),
}

/// The work to run once a request has its permit.
type Work = Box<dyn FnOnce(Arc<Permit>) -> BoxFuture<NextStep> + Send>;

impl NextStep {
    /// Returns the number of commands, reads or watch checks served by the step that produced this one.
    fn served(&self) -> usize {
        match self {
            Self::Ready(Response::Applied(replies)) => replies.len(),
            Self::Ready(Response::Read(reply)) => reply.results.len(),
            Self::Waiting(_) => 1,
            Self::Ready(_) | Self::Queued(..) | Self::Chunk(..) => 0,
        }
    }

    /// Serves a [control](RequestKind::Control) request. The future must not start its work until it is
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

/// Per-request data that is carried through all steps.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    /// The client-assigned request ID.
    id: u64,
    is_watch: bool,
}

/// A request step in progress.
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
    /// Reschedules this connection on its I/O thread.
    waker: Waker,
    /// The maximum response size.
    max_bytes: usize,
    pub(super) account: Arc<Account>,
    /// Set while the connection is in line for memory.
    turn: Option<Turn>,
    pub(super) lanes: Lanes<(Caller, Work)>,
    /// Keyed by task number rather than request ID, because a client may reuse an ID.
    tasks: TaskSet<u64, Task>,
    next_number: u64,
    /// The number of requests without a response.
    unanswered: usize,
    /// The number of watches counted in `unanswered`.
    watches: usize,
    /// Encoded response frames that are ready to send.
    output: Vec<u8>,
    /// The memory charge for `output`.
    output_charge: Charge,
}

impl Requests {
    pub(super) fn new(waker: Waker, control: &Arc<AdmissionControl>, max_bytes: usize) -> Self {
        let account = control.memory.account();
        Self {
            waker,
            max_bytes,
            turn: None,
            lanes: Lanes::new(Arc::clone(control)),
            tasks: TaskSet::new(),
            next_number: 0,
            unanswered: 0,
            watches: 0,
            output: Vec::new(),
            output_charge: account.charge(0),
            account,
        }
    }

    /// Returns whether another response may be produced.
    pub(super) fn has_room(&self) -> bool {
        self.output.len() < OUTPUT_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unanswered == 0
    }

    /// Returns whether no requests other than watches are pending.
    pub(super) fn is_idle(&self) -> bool {
        self.unanswered == self.watches
    }

    /// Returns the charge for a request of this size, if it may be read now.
    pub(super) fn admit(&mut self, bytes: usize, control: &AdmissionControl) -> Option<Charge> {
        control.memory.admit(&self.account, bytes + REQUEST_OVERHEAD, &mut self.turn)
    }

    /// Adds the request with the given ID.
    pub(super) fn add(&mut self, id: u64, charge: Charge, step: NextStep) {
        let is_watch =
            matches!(&step, NextStep::Queued((_, RequestKind::Watch | RequestKind::ForwardedWatch), ..));
        self.unanswered += 1;
        self.watches += usize::from(is_watch);
        self.advance(Caller { id, is_watch }, Arc::new(charge), step);
    }

    /// Adds a response to the output.
    pub(super) fn put(&mut self, id: u64, response: &Response) {
        let start = frame::begin(&mut self.output);
        protocol::append(id, response, &mut self.output);
        frame::end(&mut self.output, start, Kind::Response);
    }

    /// Returns a waker that reschedules the connection.
    pub(super) fn connection_waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Schedules a poll of the in-flight requests, so that reads can check their timeouts without a timer.
    /// Returns whether there is anything to [poll](Self::poll).
    pub(super) fn tick(&mut self, now: Instant) -> bool {
        self.lanes.tick(now);
        self.tasks.wake_matching(|task| task.permit.is_some());
        !self.is_empty() || !self.output.is_empty()
    }

    /// Starts eligible requests and resumes woken ones, a bounded number of each. Returns whether there were
    /// any.
    pub(super) fn poll(&mut self) -> bool {
        // Start new requests first. One large reply fills the output buffer, so if replies came first, the
        // replica would sit idle until all ready replies were sent.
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
                // Charge the output before dropping the permit, so that the reply's memory never appears
                // free.
                self.output_charge.set(self.output.len());
                drop(permit);
            }
        }
        polls > 0
    }

    /// Takes the ready response frames and their memory charge.
    pub(super) fn take_output(&mut self) -> Option<(Bytes, Charge)> {
        if self.output.is_empty() {
            return None;
        }
        let frames = mem::take(&mut self.output);
        let mut charge = mem::replace(&mut self.output_charge, self.account.charge(0));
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

    /// Starts the next eligible request and returns its task number.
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
