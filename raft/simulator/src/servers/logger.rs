//! Writes the servers' log messages to the trace, and notices the warnings that an operator would act on.

use std::{collections::BTreeSet, net::IpAddr, panic::AssertUnwindSafe, time::Duration};

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};

use crate::{
    context::{Context, local, names},
    os::{self, Process},
    trace::RecordKind,
    violation::BrokenGuarantee,
};

/// What the servers have logged, and which of them cannot log.
#[derive(Default)]
pub struct Logs {
    /// The machines on which the server's logger blocks.
    pub blocked: BTreeSet<IpAddr>,
    /// The machines whose servers have logged a warning about unreadable entries.
    pub corruption_warnings: BTreeSet<IpAddr>,
    /// The part of a leader's warning that advises upgrading a new server. The text starts with the server's name.
    pub(crate) update_advice: Option<String>,
}

/// Returns a logger for the current server. It accepts the same messages whether or not the trace is kept, because
/// logging spawns server threads and so affects the run.
pub fn logger(context: &Context) -> Logger {
    let process = AssertUnwindSafe(Process::current());
    let context = AssertUnwindSafe(context.clone());
    Logger::root(TraceDrain { context, process }, o!())
}

struct TraceDrain {
    context: AssertUnwindSafe<Context>,
    process: AssertUnwindSafe<Process>,
}

impl Drain for TraceDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        // The destructors of a killed process may still log errors.
        if self.process.is_alive() && self.context.lock().trace.keeps_records() {
            let now = self.context.now();
            let text = format!("{} logs: {}", names::current_server(), record.msg());
            self.context.lock().trace.annotate(now, RecordKind::Action(text));
        }
        let host = self.process.machine().host();
        let warning = if record.level() == Level::Warning { record.msg().to_string() } else { String::new() };
        // `tests/tools/tidy` fails if the library no longer has one of these phrases.
        if warning.contains("cannot be read, and") {
            local::<Logs>().borrow_mut().corruption_warnings.insert(host);
        }
        if let Some((_, advice)) = warning.split_once(", but the application on") {
            local::<Logs>().borrow_mut().update_advice = Some(advice.to_owned());
        }
        // The warning names the `Ledger` type only if the state machine is at fault. Report that as a
        // violation, because without snapshots the simulation would lose much of its coverage.
        if warning.starts_with("cannot create a snapshot, so") && warning.contains("Ledger") {
            self.context.report(0, Err(BrokenGuarantee::new("snapshot creation", warning)));
        }
        while self.process.is_alive() && local::<Logs>().borrow().blocked.contains(&host) {
            os::sleep(Duration::from_secs(1));
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        level.is_at_least(Level::Info)
    }
}
