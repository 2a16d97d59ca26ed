//! Describes requests and replies for the trace.

use quorate::Consistency;

use crate::{
    commands::{Command, View},
    servers::handle::Request,
    workload,
};

/// Describes a request for the trace, with its reply if there is one.
pub(crate) fn describe(group: usize, request: &Request, reply: Option<&View>) -> String {
    match (describe_user_request(group, request), reply) {
        (Some(text), Some(view)) => format!("{text} -> {}", describe_reply(group, request, view)),
        (Some(text), None) => text,
        (None, Some(view)) => format!("{request:?} -> position {}", view.position),
        (None, None) => format!("{request:?}"),
    }
}

/// Describes a request from the user's code. Returns `None` for any other request.
pub(super) fn describe_user_request(group: usize, request: &Request) -> Option<String> {
    let workload = workload::get(group)?;
    let (verb, consistency, query) = match request {
        Request::Call(Command::User(.., command)) => {
            return Some(format!("calls {}", workload.command_text(command)));
        }
        Request::Query(consistency, query) => ("queries", consistency, query),
        Request::WatchQuery(consistency, query) => ("watches", consistency, query),
        _ => return None,
    };
    let query = workload.query_text(query.user_query()?);
    match consistency {
        Consistency::Linearizable => Some(format!("{verb} {query}")),
        _ => Some(format!("{verb} {query} ({consistency:?})")),
    }
}

pub(super) fn describe_reply(group: usize, request: &Request, view: &View) -> String {
    let (Some(workload), Some(reply)) = (workload::get(group), &view.user_reply) else {
        return String::new();
    };
    match request {
        Request::Call(_) => workload.reply_text(reply),
        _ => workload.answer_text(reply),
    }
}
