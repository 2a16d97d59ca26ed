//! Connects a run, which only knows clients and messages, with a workload, which has its own types for
//! requests and replies.

use serde::Serialize;
use serde_json::Value;

use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome, UnknownReason, is_definite},
    network::wire::{Answer, Body, parse_answer},
    workload::Workload,
};

/// The requests of a run and their results. The run uses every workload through this interface.
pub(crate) trait WorkloadAdapter {
    /// Returns a message that a node gets after `init`, when it starts.
    fn setup_request(&self) -> Option<Body>;

    /// Returns the next request of the client in this row.
    fn ask(&mut self, row: usize) -> Body;

    /// Returns whether clients have final requests for the time after the last fault.
    fn has_final_reads(&self) -> bool;

    /// Returns the next final request of the client in this row, or `None` if it has no more.
    fn final_request(&mut self, row: usize) -> Option<Body>;

    /// Records how the last request of a client has ended.
    ///
    /// # Errors
    ///
    /// Describes what is wrong with the reply.
    fn end(&mut self, call: &Call, end: u64, ending: Ending<'_>) -> Result<Outcome<()>, String>;

    /// Checks all answers that clients have received. Afterwards, the operations are ordered by their calls.
    fn judge(&mut self, names: &Names) -> Findings;

    /// Returns all operations without their requests and replies.
    fn outlines(&self) -> Vec<Operation<(), ()>>;

    /// Returns one operation with the bodies of its messages.
    fn operation(&self, place: usize) -> Operation<Body, Body>;
}

/// A request: the client, the node, and the time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Call {
    pub(crate) client: u32,
    pub(crate) row: usize,
    pub(crate) node: usize,
    /// In nanoseconds since the start of the run.
    pub(crate) sent: u64,
}

/// How a request ends.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Ending<'a> {
    /// With a reply that has this body.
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
    /// The request that has not ended yet.
    asked: Option<Q>,
    /// How many final requests were answered, after these have begun.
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
            return Err(format!("c{} has asked nothing", call.client));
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

/// Returns the body of a message. All requests and replies are objects.
fn body(message: &impl Serialize) -> Body {
    match serde_json::to_value(message) {
        Ok(Value::Object(body)) => body,
        Ok(_) | Err(_) => Body::new(),
    }
}
