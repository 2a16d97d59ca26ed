//! The clients of a user's workload.

use std::time::Duration;

use quorate::client::CallError;

use super::{Client, POLL};
use crate::{
    os,
    plan::Plan,
    servers::{
        api::Request,
        ledger::{Command, View},
        workload,
    },
    simulation::fail,
    typed::{Ended, Step},
};

/// Of a thousand calls, this many are given up within a short time.
const IMPATIENT: u32 = 150;

/// Returns the group of the client with this number, and its number in that group. The clients of the main
/// group come first, and then those of each named one. Returns `None` without a workload.
pub(super) fn place(plan: &Plan, number: usize) -> Option<(usize, usize)> {
    workload::exists().then(|| (number / plan.clients.count, number % plan.clients.count))
}

/// Describes a request for the trace, with its reply if there is one.
pub(super) fn describe(group: usize, request: &Request, reply: Option<&View>) -> String {
    let of_user = workload::with(group, |workload| {
        let text = match request {
            Request::Call(Command::User(.., command)) => format!("calls {}", workload.command_text(command)),
            Request::Query(consistency, Command::GetUser(_, command)) => {
                format!("queries {}, {consistency:?}", workload.command_text(command))
            }
            _ => return None,
        };
        let reply = reply.and_then(|view| view.user_reply.as_ref());
        Some(reply.map_or(text.clone(), |reply| format!("{text} -> {}", workload.reply_text(reply))))
    });
    of_user.flatten().unwrap_or_else(|| match reply {
        Some(view) => format!("{request:?} -> position {}", view.position),
        None => format!("{request:?}"),
    })
}

impl Client {
    /// Does what the workload of a group says for its client with this number.
    pub(super) fn take_workload_step(&mut self, group: usize, client: usize) {
        if self.context.lock().cluster.is_none() {
            return os::sleep(POLL);
        }
        let began = self.context.now();
        let (command, consistency) =
            match workload::with(group, |workload| workload.next(client, began, &mut self.random)) {
                Some(Step::Call(command)) => (command, None),
                Some(Step::Query(command, consistency)) => (command, Some(consistency)),
                Some(Step::Pause) | None => return,
            };
        let Some(mut caller) = self.caller(group) else { fail("the group of a workload was removed") };
        if self.random.per_mille(IMPATIENT) {
            caller.timeout = Duration::from_millis(1 << self.random.below(9));
        }
        let version = match workload::programs::needed_version(group, &command, consistency.is_some()) {
            Ok(version) => version,
            Err(broken) => return self.context.report(group, Err(broken)),
        };
        let result = caller.send(match consistency {
            Some(consistency) => Request::Query(consistency, Command::GetUser(version, command.clone())),
            None => Request::Call(Command::User(caller.next_number(), version, command.clone())),
        });
        assert!(result != Err(CallError::NotReadOnly), "`Replicated::query` does not answer a `Step::Query`");
        let result = result.map(|view| view.user_reply.unwrap_or_default());
        let ended = Ended { client, began, ended: self.context.now(), command, result };
        workload::with(group, |workload| workload.on_done(ended));
    }
}
