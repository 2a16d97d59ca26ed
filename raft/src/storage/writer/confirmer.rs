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
    consensus::StorageError,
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
                // After a shortage, the next interval tries again. Any other error has failed the log.
                let _confirmed = tick(&mut writer.lock(), &mut before);
            }
        };
        let thread = thread::Builder::new().name("log-confirmer".to_owned()).spawn(run)?;
        Ok(Self { running: Some(running), thread: Some(thread) })
    }
}

/// Does the work of one interval. `before` is the segment and the offset at which the log ended after the previous one.
fn tick(writer: &mut LogWriter, before: &mut Option<(u64, u64)>) -> Result<(), StorageError> {
    writer.shared.check()?;
    let end = (writer.staged.segment().sequence, writer.staged.end());
    match before.replace(end) {
        None => Ok(()),
        Some(before) if before == end => writer.confirm(),
        Some(_) => writer.confirm_in_header(),
    }
}

impl Drop for Confirmer {
    fn drop(&mut self) {
        self.running = None;
        // A panic was already reported when it happened.
        let _panicked = self.thread.take().map(JoinHandle::join);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{
        consensus::{HardState, Membership, NodeId, Ready, StorageWriter as _, Term},
        group::GroupId,
        logging::discard,
        storage::{DiskLog, DiskOptions, format::file_names::FileName, inspect},
    };

    #[test]
    fn a_log_that_was_never_idle_notices_the_loss_of_its_last_pages() {
        let (directory, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let options = DiskOptions { segment_bytes: 32 << 10, background: false, seed: Some(7) };
        let log = DiskLog::open(directory.path(), options, discard()).unwrap();
        let mut storage = log.group(GroupId::MAIN, NodeId(1), Membership::of_voters([NodeId(1)])).unwrap();
        let mut before = None;
        for term in [Term(1), Term(2)] {
            let hard_state = Some(HardState { term, ..HardState::default() });
            storage.write(&Ready { hard_state, must_sync: true, ..Ready::default() }).unwrap();
            tick(&mut log.open.writer().unwrap(), &mut before).unwrap();
        }
        let mut bytes = fs::read(FileName::Segment(1).path(directory.path())).unwrap();
        bytes[4096..].fill(0);
        fs::write(FileName::Segment(1).path(copy.path()), bytes).unwrap();
        let error = inspect(copy.path()).unwrap().log.unwrap_err().to_string();
        assert!(error.contains("acknowledged data up to offset"), "{error}");
    }
}
