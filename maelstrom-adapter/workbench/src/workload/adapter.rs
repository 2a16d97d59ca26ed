//! Adapts a workload's typed requests and replies to the untyped messages used by the run loop.

use serde::Serialize;
use serde_json::Value;

use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome, UnknownReason, is_definite},
    network::wire::{Answer, Body, parse_answer},
    workload::Workload,
};

/// The type-erased interface through which the run loop drives a workload and records its history.
pub(crate) trait WorkloadAdapter {
    /// Returns the request sent to a starting node after `init`, if any.
    fn setup_request(&self) -> Option<Body>;

    /// Returns the next request for the client in `row`.
    fn ask(&mut self, row: usize) -> Body;

    /// Returns whether clients send final requests after the last fault.
    fn has_final_reads(&self) -> bool;

    /// Returns the next final request for the client in `row`, or `None` if there are no more.
    fn final_request(&mut self, row: usize) -> Option<Body>;

    /// Records the outcome of a client's in-flight request.
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the reply is invalid.
    fn end(&mut self, call: &Call, end: u64, ending: Ending<'_>) -> Result<Outcome<()>, String>;

    /// Sorts the history by invocation time and checks it.
    fn judge(&mut self, names: &Names) -> Findings;

    /// Returns all operations without their requests and replies.
    fn outlines(&self) -> Vec<Operation<(), ()>>;

    /// Returns one operation with its request and reply bodies.
    fn operation(&self, place: usize) -> Operation<Body, Body>;
}

/// A request's client, node and send time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call {
    pub(crate) client: u32,
    pub(crate) row: usize,
    pub(crate) node: usize,
    /// The send time, in nanoseconds since the start of the run.
    pub(crate) sent: u64,
}

/// The event that completed a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Ending<'a> {
    /// A reply with this body arrived.
    Reply(&'a str),
    TimedOut,
    NodeKilled,
}

/// A workload with its history.
pub(crate) struct Typed<W: Workload> {
    workload: W,
    rows: Vec<Row<W::Request>>,
    history: Vec<Operation<W::Request, W::Reply>>,
}

struct Row<Q> {
    /// The in-flight request, if any.
    asked: Option<Q>,
    /// The number of successful final requests, or `None` before the final phase.
    last_answers: Option<usize>,
}

impl<W: Workload> Typed<W> {
    pub(crate) fn new(workload: W, client_count: usize) -> Self {
        let row = |_| Row { asked: None, last_answers: None };
        Self { workload, rows: (0..client_count).map(row).collect(), history: Vec::new() }
    }

    fn outcome(&self, request: &W::Request, ending: Ending<'_>) -> Result<Outcome<W::Reply>, String> {
        let reply = match ending {
            Ending::Reply(reply) => reply,
            Ending::TimedOut => return Ok(Outcome::Unknown(UnknownReason::TimedOut)),
            Ending::NodeKilled => return Ok(Outcome::Unknown(UnknownReason::NodeKilled)),
        };
        let asked = body(request);
        let kind = asked.get("type").and_then(Value::as_str).unwrap_or_default();
        match parse_answer::<W::Reply>(reply, kind)? {
            Answer::Ok(reply) => {
                self.workload.fits(request, &reply)?;
                Ok(Outcome::Ok(reply))
            }
            Answer::Error { code, .. } if is_definite(code) => Ok(Outcome::Failed(code)),
            Answer::Error { code, .. } => Ok(Outcome::Unknown(UnknownReason::Error(code))),
        }
    }
}

impl<W: Workload> WorkloadAdapter for Typed<W> {
    fn setup_request(&self) -> Option<Body> {
        self.workload.setup_request()
    }

    fn ask(&mut self, row: usize) -> Body {
        let request = self.workload.next(row);
        let asked = body(&request);
        self.rows[row].asked = Some(request);
        asked
    }

    fn has_final_reads(&self) -> bool {
        W::HAS_FINAL_READS
    }

    fn final_request(&mut self, row: usize) -> Option<Body> {
        let answers = *self.rows[row].last_answers.get_or_insert_default();
        let request = self.workload.last(row, answers)?;
        let asked = body(&request);
        self.rows[row].asked = Some(request);
        Some(asked)
    }

    fn end(&mut self, call: &Call, end: u64, ending: Ending<'_>) -> Result<Outcome<()>, String> {
        let Some(request) = self.rows[call.row].asked.take() else {
            return Err(format!("c{} has no request in flight", call.client));
        };
        let outcome = self.outcome(&request, ending)?;
        let row = &mut self.rows[call.row];
        if let (Some(answers), Outcome::Ok(_)) = (&mut row.last_answers, &outcome) {
            *answers += 1;
        }
        let operation = Operation {
            client: call.client,
            row: u32::try_from(call.row).unwrap_or(u32::MAX),
            node: u32::try_from(call.node).unwrap_or(u32::MAX),
            call: call.sent,
            end,
            is_final: row.last_answers.is_some(),
            request,
            outcome,
        };
        self.workload.ended(&operation);
        let outline = operation.outcome.map(|_| ());
        self.history.push(operation);
        Ok(outline)
    }

    fn judge(&mut self, names: &Names) -> Findings {
        self.history.sort_by_key(|operation| operation.call);
        self.workload.check(&self.history, names)
    }

    fn outlines(&self) -> Vec<Operation<(), ()>> {
        self.history.iter().map(|operation| operation.map(|_| (), |_| ())).collect()
    }

    fn operation(&self, place: usize) -> Operation<Body, Body> {
        self.history[place].map(body, body)
    }
}

/// Serializes a message body. All requests and replies are JSON objects.
fn body(message: &impl Serialize) -> Body {
    match serde_json::to_value(message) {
        Ok(Value::Object(body)) => body,
        Ok(_) | Err(_) => Body::new(),
    }
}
