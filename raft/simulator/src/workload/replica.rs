//! Traces and checks the steps of one replica of a user's state machine.

use std::{any::Any, collections::BTreeSet, rc::Rc, time::Duration};

use bytes::Bytes;

use super::{
    get,
    input::Input,
    steps::{self, Steps},
};
use crate::{
    commands::View,
    context::{Context, local, name_of, names},
    os::Process,
    trace::RecordKind,
    typed::AnyTypedWorkload,
    violation::BrokenGuarantee,
};

/// The states that at least one replica has reached.
#[derive(Default)]
struct Reached {
    /// The group, command digest and log time of each state.
    states: BTreeSet<(usize, u64, Duration)>,
}

/// A handle for tracing and checking the current server's replica of a workload's group.
pub(crate) struct Replica {
    pub(crate) context: Context,
    pub(crate) workload: Rc<dyn AnyTypedWorkload>,
    group: usize,
}

impl Replica {
    /// Returns `None` if the current process was killed. A killed process's threads keep running briefly.
    pub(crate) fn new(group: usize) -> Option<Self> {
        if !Process::current().is_alive() {
            return None;
        }
        let context = Context::current()?;
        Some(Self { context, workload: get(group)?, group })
    }

    /// Records that this replica has applied the commands in `view` and advanced to `time`. Returns whether it
    /// is the first replica to reach that state.
    pub(crate) fn reach(&self, view: &View, time: Duration) -> bool {
        local::<Reached>().borrow_mut().states.insert((self.group, view.digest, time))
    }

    /// Returns whether steps are recorded. Recording stops at the first violation, to preserve the failing step.
    fn records_steps(&self) -> bool {
        let shared = self.context.lock();
        shared.trace.keeps_records() && shared.violation.is_none()
    }

    pub(crate) fn begin_step(&self, input: Input<'_>, is_new: bool, encode: impl FnOnce() -> Option<Bytes>) {
        if self.records_steps() {
            let step = steps::RecordedStep {
                at: self.context.now(),
                server: self.name(),
                input: input.describe(&*self.workload),
                is_new_command: is_new && matches!(input, Input::Command(_)),
                before: encode(),
                end: None,
            };
            local::<Steps>().borrow_mut().begin(step);
        }
    }

    pub(crate) fn end_step(
        &self,
        input: Input<'_>,
        reply: Option<&Bytes>,
        encode: impl FnOnce() -> Option<Bytes>,
    ) {
        if self.records_steps() {
            let reply = reply.map(|reply| input.output_text(&*self.workload, reply));
            let after = encode();
            local::<Steps>().borrow_mut().end(reply, after);
        }
    }

    /// Records an applied command or a version activation in the trace.
    pub(crate) fn note(&self, input: Input<'_>, reply: Option<&Bytes>) {
        if !self.context.lock().trace.keeps_records() {
            return;
        }
        let what = match (input, reply) {
            (Input::Command(command), Some(reply)) => {
                format!(
                    "applies {}: {}",
                    self.workload.command_text(command),
                    self.workload.reply_text(reply)
                )
            }
            (Input::Version(version), _) => format!("begins version {version}"),
            _ => return,
        };
        let now = self.context.now();
        let text = format!("{} {what}", self.name());
        self.context.lock().trace.annotate(now, RecordKind::Action(text));
    }

    /// Checks the workload's invariant on `state`, and reports a violation.
    pub(crate) fn check(&self, state: &dyn Any) {
        let broken = |what| {
            BrokenGuarantee::new(
                "the workload's invariant",
                format!("{what} (on {})", names::current_server()),
            )
        };
        self.context.report(self.group, self.workload.check(state).map_err(broken));
    }

    fn name(&self) -> String {
        match self.group {
            0 => names::current_server(),
            group => format!("{} {}", names::current_server(), name_of(group)),
        }
    }
}
