//! Confirms the last write of an idle log.
//!
//! Each write records that the ones before it are durable. Until that has happened to a write, recovery cannot tell damage
//! to it from a crash that has cut it off. So if no further write comes, this thread writes the trailer again, with the
//! same information.
//!
//! That information is at the end of the log, and would be lost with it. So this thread also repeats it in the segment's
//! header, whether the log is idle or not.

use std::{io, sync::Arc, time::Duration};

use super::LogWriter;
use crate::{
    env::{
        sync::Mutex,
        thread::{self, JoinHandle},
    },
    util::latch::LatchGuard,
};

/// A write is confirmed after one or two of these intervals.
const INTERVAL: Duration = Duration::from_millis(250);

/// The thread, which has ended when this was dropped.
pub(crate) struct Confirmer {
    running: Option<LatchGuard>,
    thread: Option<JoinHandle<()>>,
}

impl Confirmer {
    pub(crate) fn start(writer: Arc<Mutex<LogWriter>>) -> io::Result<Self> {
        let (running, stopped) = LatchGuard::new();
        let run = move || {
            let mut before = None;
            while !stopped.wait(INTERVAL) {
                let mut writer = writer.lock();
                let end = Some((writer.staged.segment().sequence, writer.staged.end()));
                // After a shortage, the next interval tries again. Any other error has failed the log.
                let _confirmed = match std::mem::replace(&mut before, end) {
                    _ if writer.shared.has_failed() => Ok(()),
                    None => Ok(()),
                    before if before == end => writer.confirm(),
                    Some(_) => writer.confirm_in_header(),
                };
            }
        };
        let thread = thread::Builder::new().name("log-confirmer".to_owned()).spawn(run)?;
        Ok(Self { running: Some(running), thread: Some(thread) })
    }
}

impl Drop for Confirmer {
    fn drop(&mut self) {
        self.running = None;
        // A panic was already reported when it happened.
        let _panicked = self.thread.take().map(JoinHandle::join);
    }
}
