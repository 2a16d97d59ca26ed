//! Clients with simulated connections.

use std::{future::poll_fn, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Later, Outside};
use crate::{
    runtime::{Completion, Outcome, RefusalReason, Ticket, UnknownReason},
    server::{
        call::{judge, reply_of},
        codec,
        known_servers::{KnownServers, Next},
        machine::Replica,
        protocol::{Answer, Request},
    },
    sessions::{
        Attempts, Pausing, Repeatable, Route, Session, SessionError, SessionOptions, SessionResponse,
        StoredResponse,
    },
    typed::{self, CallError, State},
};

/// If there is no answer for this time, a client assumes that the connection is broken.
const SILENCE: Duration = Duration::from_secs(3);

/// A [`Client`](crate::server::Client) with simulated connections.
pub struct RemoteClient<R: State> {
    line: Arc<RemoteLine>,
    session: Session<Replica<R>>,
}

/// A client's connection to the servers. As in production, it chooses among the servers that it knows.
struct RemoteLine {
    outside: Arc<dyn Outside>,
    servers: Mutex<KnownServers>,
    /// The server that is currently used.
    current: Mutex<Option<String>>,
}

impl<R: State> RemoteClient<R> {
    /// Returns a client that knows the servers at these addresses.
    #[must_use]
    pub fn new(addresses: Vec<String>, outside: Arc<dyn Outside>) -> Self {
        let (servers, current) = (Mutex::new(KnownServers::new(addresses)), Mutex::new(None));
        let line = Arc::new(RemoteLine { outside, servers, current });
        let session = Session::over(Arc::new(ToCluster(Arc::clone(&line))), SessionOptions::default());
        Self { line, session }
    }

    /// Like [`Client::call`](crate::server::Client::call), without a timeout.
    #[must_use]
    pub fn call(&self, command: &R::Command) -> Later<'static, Result<R::Reply, CallError>> {
        let ticket = typed::encode(command).map(|command| self.session.propose(command));
        Box::pin(async move { reply_of(ticket?.await, None) })
    }

    /// Like [`Client::call_once`](crate::server::Client::call_once), without a timeout.
    #[must_use]
    pub fn call_once(&self, key: &[u8], command: &R::Command) -> Later<'static, Result<R::Reply, CallError>> {
        let key = Bytes::copy_from_slice(key);
        let attempts = typed::encode(command).map(|command| self.session.attempts_once(key, command));
        Box::pin(async move {
            let mut attempts = attempts?;
            match poll_fn(|context| attempts.poll(context)).await {
                Ok(SessionResponse::Applied(response)) => reply_of(Ok(response), None),
                Ok(_) => reply_of(Err(SessionError::NotUnderstood), None),
                Err(error) => reply_of(Err(error), None),
            }
        })
    }

    /// Like [`Client::look`](crate::server::Client::look), without a timeout.
    #[must_use]
    pub fn look(&self, command: &R::Command) -> Later<'static, Result<R::Reply, CallError>> {
        let (line, request) = (Arc::clone(&self.line), typed::encode(command).map(Request::Look));
        Box::pin(async move {
            let seed = line.clock_ms();
            let mut attempts = Attempts::begin(Question { line, request: request? }, seed);
            match poll_fn(|context| attempts.poll(context)).await {
                Ok(SessionResponse::Applied(Answer::Seen(Some(reply)))) => Ok(typed::decode(&reply)?),
                _ => Err(CallError::Misunderstood),
            }
        })
    }

    /// Like [`Client::look_when_changed`](crate::server::Client::look_when_changed), without a timeout. The request is
    /// sent immediately, even before the returned future is polled.
    #[must_use]
    pub fn look_when_changed(
        &self,
        command: &R::Command,
        seen: &R::Reply,
    ) -> Later<'static, Result<R::Reply, CallError>> {
        let request = typed::encode(command).and_then(|command| {
            Ok(Request::LookWhenChanged { command, seen: typed::encode(seen)?, patience_ms: u64::MAX })
        });
        let line = Arc::clone(&self.line);
        let ask =
            move |request| Attempts::begin(Question { line: Arc::clone(&line), request }, line.clock_ms());
        let attempts = request.map(&ask);
        Box::pin(async move {
            let mut attempts = attempts?;
            loop {
                match poll_fn(|context| attempts.poll(context)).await {
                    Ok(SessionResponse::Applied(Answer::Seen(Some(reply)))) => {
                        return Ok(typed::decode(&reply)?);
                    }
                    Ok(SessionResponse::Applied(Answer::UnderWay)) => {
                        attempts = ask(attempts.command().request.clone());
                    }
                    _ => return Err(CallError::Misunderstood),
                }
            }
        })
    }
}

impl RemoteLine {
    fn clock_ms(&self) -> u64 {
        self.outside.clock_ms()
    }

    /// Sends a request to the current server, or to the next one if there is none.
    fn ask(self: &Arc<Self>, request: &Request) -> Ticket<Answer> {
        let (completion, ticket) = Completion::ticket();
        let next = || self.servers.lock().in_order().first().cloned().unwrap_or_default();
        let address = self.current.lock().get_or_insert_with(next).clone();
        let request = codec::encode(request).unwrap_or_default();
        let line = Arc::clone(self);
        self.outside.ask(&address, request, SILENCE).on_done(move |outcome| {
            let answer = outcome.and_then(answer_in);
            line.note(&address, &answer);
            completion.complete(answer);
        });
        ticket
    }

    fn note(&self, address: &str, answer: &Outcome<Answer>) {
        let next = match answer {
            Outcome::Applied(answer) => self.servers.lock().learn(address, answer),
            Outcome::NotAccepted(_) | Outcome::Unknown(_) => Next::GoOn("it does not answer"),
        };
        let mut current = self.current.lock();
        if current.as_deref() != Some(address) {
            return;
        }
        match next {
            Next::Stay => {}
            Next::Follow(leader) => *current = Some(leader),
            Next::GoOn(_) => {
                self.servers.lock().leave(address, true);
                *current = None;
            }
        }
    }
}

/// Decodes an answer. If this fails, the outcome is the same as for a broken connection.
#[expect(clippy::needless_pass_by_value, reason = "a future is mapped with it")]
fn answer_in(bytes: Bytes) -> Outcome<Answer> {
    codec::decode(&bytes).map_or(Outcome::Unknown(UnknownReason::Disconnected), Outcome::Applied)
}

/// Sends the commands of a session to the cluster.
struct ToCluster(Arc<RemoteLine>);

impl<R: StoredResponse> Route<R> for ToCluster {
    fn propose(&self, command: Bytes) -> Ticket<SessionResponse<R>> {
        let (completion, ticket) = Completion::ticket();
        let asked = self.0.ask(&Request::Command(command));
        asked.on_done(move |outcome| completion.complete(outcome.and_then(judge)));
        ticket
    }

    fn random(&self) -> u64 {
        self.0.outside.random()
    }

    fn pause(&self, length: Duration) -> Pausing {
        self.0.outside.pause(length)
    }
}

/// A read-only request.
struct Question {
    line: Arc<RemoteLine>,
    request: Request,
}

impl Repeatable<Answer> for Question {
    fn propose(&self) -> Ticket<SessionResponse<Answer>> {
        let (completion, ticket) = Completion::ticket();
        self.line.ask(&self.request).on_done(|outcome| {
            completion.complete(match outcome {
                Outcome::Applied(answer @ (Answer::Seen(_) | Answer::UnderWay)) => {
                    Outcome::Applied(SessionResponse::Applied(answer))
                }
                _ => Outcome::refused(RefusalReason::NoLeader, None),
            });
        });
        ticket
    }

    fn pause(&self, length: Duration) -> Pausing {
        self.line.outside.pause(length)
    }
}
