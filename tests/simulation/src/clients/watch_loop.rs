//! Runs the loop from the documentation of `Group::watch`, and checks that a failover does not end it.
//!
//! A watch may report an unavailable cluster only if it got no answer during its whole timeout. The API does
//! not expose unchanged answers, so the check infers that one arrived if replicas have evaluated the watch
//! and the same handle has then completed several consecutive queries.

use std::time::Duration;

use quorate::{CallError, Consistency, node::RejectionReason};
use quorate_simulator::{
    clients::{Client, POLL, caller::Caller, waiting::wait_while},
    commands::Query,
    context::local,
    ledger::load::Evaluations,
    os,
    servers::handle::Request,
    violation::BrokenGuarantee,
};

/// The timeout of each watch. It is short, so that it often expires during or soon after a failover.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);

const QUERY_TIMEOUT: Duration = Duration::from_millis(300);

/// How many consecutive queries must succeed for the cluster to count as available. The queries are [`POLL`]
/// apart and span a second, which leaves time to retry a watch whose answer was lost.
const QUERIES_IN_A_ROW: u32 = 10;

/// How many times replicas must evaluate a watch to prove that the client received an answer. A watch starts
/// as a query, and is resent once the client has received the unchanged answer.
const EVALUATIONS_MIN: u32 = 2;

/// Repeatedly watches a query whose answer never changes. Pauses while clients must be idle.
pub(crate) fn run(mut client: Client) {
    let requests_max = client.context.plan.clients.requests;
    loop {
        client.wait_for_turn(|shared| shared.cluster.is_some() && shared.requests < requests_max);
        if let Some(caller) = client.caller(0) {
            check_watch(&mut client, &caller);
        }
        os::sleep(POLL);
    }
}

fn check_watch(client: &mut Client, caller: &Caller) {
    let id = client.random.number();
    let evaluations = local();
    evaluations.replace(Evaluations { watch: Some(id), count: 0 });
    let request = Request::WatchQuery(Consistency::Linearizable, Query::Constant(id));
    let Ok(mut watch) = caller.handle.begin(request) else { return };
    let mut successes = 0;
    let result = wait_while(&mut watch, WATCH_TIMEOUT, || {
        if client.is_suspended() {
            return false;
        }
        if evaluations.borrow().count >= EVALUATIONS_MIN && successes < QUERIES_IN_A_ROW {
            let query = Request::Query(Consistency::Linearizable, Query::Get);
            match caller.handle.send(query, QUERY_TIMEOUT) {
                Ok(_) => successes += 1,
                Err(_) => successes = 0,
            }
        }
        true
    });
    let Some(Err(error)) = result else { return };
    if successes == QUERIES_IN_A_ROW && reports_unavailability(&error) {
        let message = format!("a watch failed although the cluster answered during its timeout: {error}");
        client.context.report(0, Err(BrokenGuarantee::new("survival of watch loops", message)));
    }
}

fn reports_unavailability(error: &CallError) -> bool {
    match error {
        CallError::Unreachable(_) | CallError::ReadTimedOut(_) => true,
        CallError::Rejected(rejection) => {
            matches!(rejection.reason, RejectionReason::NoLeader | RejectionReason::ReadTimeout)
        }
        _ => false,
    }
}
