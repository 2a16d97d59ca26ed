//! The requests of one connection that are in progress.
//!
//! Each response is sent as soon as it is ready, so a slow request delays no other one. Each [kind](RequestKind) of requests has
//! its own limit. Further requests of that kind wait in a queue, and are begun in the order in which they have arrived.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::BytesMut;

use super::wakeups::Wakeups;
use crate::{
    protocol::{self, Request, Response},
    task::BoxFuture,
    transport::tcp::frame::{self, Kind},
};

/// No further request is read while this number of requests waits to be begun.
const QUEUED_MAX: usize = 1_024;

/// No further response is produced until this number of bytes has been sent.
const OUTPUT_BYTES: usize = 256 << 10;

/// Serves requests.
pub(crate) trait Service: Send + Sync {
    /// Responds to a request, either immediately or later. Never blocks.
    fn serve(&self, request: Request) -> Serving;

    /// See [`ClientAcceptor`](crate::transport::tcp::ClientAcceptor). A server without a cluster has no predecessors.
    fn knows_predecessors(&self) -> bool {
        true
    }

    /// Returns the addresses of the cluster's servers.
    fn members(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The service of a server that is starting.
impl<F: Fn(Request) -> Response + Send + Sync> Service for F {
    fn serve(&self, request: Request) -> Serving {
        Serving::Ready(self(request))
    }
}

/// A response that is ready now or later.
pub(crate) enum Serving {
    Ready(Response),
    /// The future must not begin its work until it is polled.
    Later(RequestKind, BoxFuture<Response>),
}

/// The kinds of requests that take a while.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Command,
    Read,
    /// A read whose response usually has the maximum size of a message.
    Bulk,
    /// A read that waits for a change. Meanwhile the connection counts as idle, so it may be closed if there are too many.
    Watch,
}

impl Serving {
    pub(super) fn later(
        kind: RequestKind,
        response: impl Future<Output = Response> + Send + 'static,
    ) -> Self {
        Self::Later(kind, Box::pin(response))
    }
}

impl RequestKind {
    const ALL: [Self; 4] = [Self::Command, Self::Read, Self::Bulk, Self::Watch];

    /// Returns the maximum number of requests of this kind that a connection has in progress.
    const fn limit(self) -> usize {
        match self {
            Self::Command => 1_024,
            Self::Read => 256,
            Self::Bulk => 1,
            Self::Watch => 4_096,
        }
    }
}

struct Task {
    /// The id that the client has chosen.
    id: u64,
    kind: RequestKind,
    /// The size of the request.
    bytes: usize,
    future: BoxFuture<Response>,
}

/// The requests of one connection.
pub(super) struct Requests {
    connection: usize,
    wakeups: Arc<Wakeups>,
    /// By their numbers. A client may use an id twice, so that cannot identify them.
    active: BTreeMap<u64, (Task, Waker)>,
    next_number: u64,
    /// For each kind, the number of active requests, and the requests that were not begun yet.
    kinds: [(usize, VecDeque<Task>); 4],
    /// The size of all requests in `active` and `kinds`.
    bytes: usize,
    /// The numbers of the requests that must be polled.
    woken: VecDeque<u64>,
    /// The frames with the responses that are ready.
    output: BytesMut,
}

impl Requests {
    pub(super) fn new(connection: usize, wakeups: Arc<Wakeups>) -> Self {
        let (active, kinds, woken, output) = Default::default();
        Self { connection, wakeups, active, next_number: 0, kinds, bytes: 0, woken, output }
    }

    /// Returns whether another request may be read. All of them together may be as large as one of `max_bytes`.
    pub(super) fn has_room(&self, max_bytes: usize) -> bool {
        let queued: usize = self.kinds.iter().map(|(_, queue)| queue.len()).sum();
        queued < QUEUED_MAX && self.bytes < max_bytes && self.output.len() < OUTPUT_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns whether the client waits for nothing, or only for changes.
    pub(super) fn is_idle(&self) -> bool {
        let is_unused =
            |kind: &RequestKind| matches!(&self.kinds[*kind as usize], (0, queue) if queue.is_empty());
        RequestKind::ALL.iter().filter(|kind| **kind != RequestKind::Watch).all(is_unused)
    }

    /// Adds the request with this id, which has a size of `bytes`.
    pub(super) fn add(&mut self, id: u64, bytes: usize, serving: Serving) {
        match serving {
            Serving::Ready(response) => self.put(id, &response),
            Serving::Later(kind, future) => {
                self.bytes += bytes;
                self.kinds[kind as usize].1.push_back(Task { id, kind, bytes, future });
            }
        }
    }

    pub(super) fn wake(&mut self, number: u64) {
        self.woken.push_back(number);
    }

    /// Has all reads polled again, so that they can check their timeouts without a timer. Returns whether there are any.
    pub(super) fn wake_reads(&mut self) -> bool {
        if self.woken.is_empty() {
            let reads = self.active.iter().filter(|(_, (task, _))| task.kind != RequestKind::Command);
            self.woken.extend(reads.map(|(number, _)| *number));
        }
        !self.woken.is_empty()
    }

    /// Continues the requests that were woken, begins those for which there is room, and returns the frames with the
    /// responses that are ready. If there are any, call this again after they were sent.
    pub(super) fn poll(&mut self) -> BytesMut {
        while self.output.len() < OUTPUT_BYTES
            && let Some(number) = self.woken.pop_front().or_else(|| self.begin_next())
        {
            let Some((task, waker)) = self.active.get_mut(&number) else { continue };
            if let Poll::Ready(response) = task.future.as_mut().poll(&mut Context::from_waker(waker)) {
                let Task { id, kind, bytes, .. } = *task;
                self.active.remove(&number);
                self.kinds[kind as usize].0 -= 1;
                self.bytes -= bytes;
                self.put(id, &response);
            }
        }
        self.check();
        mem::take(&mut self.output)
    }

    /// In debug builds, checks the counters on which the limits of a connection depend.
    fn check(&self) {
        debug_assert_eq!(self.kinds.iter().map(|(active, _)| active).sum::<usize>(), self.active.len());
        debug_assert!(
            RequestKind::ALL.iter().zip(&self.kinds).all(|(kind, (active, _))| *active <= kind.limit())
        );
        debug_assert_eq!(
            self.is_empty(),
            self.active.is_empty() && self.kinds.iter().all(|(_, queue)| queue.is_empty())
        );
    }

    /// Makes a queued request active, and returns its number.
    fn begin_next(&mut self) -> Option<u64> {
        let task = RequestKind::ALL.iter().zip(&mut self.kinds).find_map(|(kind, (active, queue))| {
            let task = if *active < kind.limit() { queue.pop_front()? } else { return None };
            *active += 1;
            Some(task)
        })?;
        self.next_number += 1;
        self.active.insert(self.next_number, (task, self.wakeups.waker(self.connection, self.next_number)));
        Some(self.next_number)
    }

    fn put(&mut self, id: u64, response: &Response) {
        frame::put(&mut self.output, Kind::Response, &protocol::encode(id, response));
    }
}
