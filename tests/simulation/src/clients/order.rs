//! Pipelines requests on one handle, and checks that their results are in order.
//!
//! The [history](quorate_simulator::history) checks the order of commands whose replies never arrive.

use quorate::{CallError, Consistency, internals::env::Instant};
use quorate_simulator::{
    Count, Random,
    clients::caller::Caller,
    commands::{Command, Query, View},
    history::ORDER,
    servers::handle::Request,
    violation::ensure,
};

const REQUESTS_MAX: u64 = 8;

/// Returns the last result. Only an ordered handle also sends reads.
pub(super) fn check_pipeline(parent: &Caller, is_ordered: bool, seed: u64) -> Result<View, CallError> {
    let caller = if is_ordered { parent.ordered() } else { parent.clone() };
    let mut random = Random::new(seed, "pipeline");
    let mut requests = Vec::new();
    for _ in 0..=random.below(REQUESTS_MAX) {
        let request = draw_request(parent, is_ordered, &mut random);
        let is_command = request.command_number().is_some();
        // An application may be too old for a request.
        if let Ok(outstanding) = caller.begin(request) {
            requests.push((outstanding, is_command));
        }
    }
    let mut previous = View::default();
    // The requests share one timeout, so that a pipeline takes no longer than any other step.
    let sent = Instant::now();
    for (outstanding, is_command) in requests {
        let time_left = caller.timeout.saturating_sub(sent.elapsed());
        let Ok(view) = caller.with_timeout(time_left).wait(outstanding) else { continue };
        let least = previous.position + u64::from(is_command);
        let is_comparable = view.origin == previous.origin && !view.is_foreign;
        parent.report(ensure(!is_comparable || view.position >= least, ORDER, || {
            format!("a pipelined request reflects {} commands, expected at least {least}", view.position)
        }));
        if is_ordered {
            parent.context.count(Count::OrderedRequests);
        }
        previous = view;
    }
    Ok(previous)
}

fn draw_request(caller: &Caller, is_ordered: bool, random: &mut Random) -> Request {
    match random.below(if is_ordered { 12 } else { 6 }) {
        // The servers may reject this one and accept the others.
        0 => Request::Call(Command::AppendV2(caller.next_number())),
        1..=5 => Request::Call(Command::Append(caller.next_number())),
        6..=7 => Request::Query(Consistency::Local, Query::Get),
        _ => Request::Query(Consistency::Linearizable, Query::Get),
    }
}
