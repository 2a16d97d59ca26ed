//! The clients that wait for the applier.

use std::{collections::VecDeque, mem};

use crate::{
    consensus::LogIndex,
    env::sync::Mutex,
    runtime::{
        driver::{
            jobs::{ApplyJob, CommittedEntries},
            requests::exports::Export,
        },
        request::completion::{Completion, ReplySender},
    },
};

/// The clients of the jobs that the applier has taken. Other threads can access them, to answer them if the state machine
/// hangs.
#[derive(Default)]
pub(crate) struct Clients {
    pub(super) responses: Mutex<VecDeque<ReplySender>>,
    pub(super) answers: Mutex<VecDeque<ReplySender>>,
    pub(super) export: Mutex<Option<Completion<Export>>>,
    /// The jobs for which there was no time yet.
    backlog: Mutex<VecDeque<ApplyJob>>,
}

impl Clients {
    /// Gives all clients an unknown outcome, by dropping them.
    pub(crate) fn give_up(&self) {
        let responses = mem::take(&mut *self.responses.lock());
        let answers = mem::take(&mut *self.answers.lock());
        let export = self.export.lock().take();
        let backlog = mem::take(&mut *self.backlog.lock());
        // Drop these after the locks are released, because this calls the clients' callbacks.
        drop((responses, answers, export, backlog));
    }

    /// Keeps the allocated memory for the next batch.
    pub(super) fn recycle(&self, empty: VecDeque<ReplySender>) {
        let mut responses = self.responses.lock();
        if responses.is_empty() {
            *responses = empty;
        }
    }

    pub(super) fn has_backlog(&self) -> bool {
        !self.backlog.lock().is_empty()
    }

    /// Takes the first job of the backlog.
    pub(super) fn take_backlog(&self) -> Option<ApplyJob> {
        let mut backlog = self.backlog.lock();
        if backlog.is_empty() {
            // A server may have thousands of idle nodes.
            *backlog = VecDeque::new();
        }
        backlog.pop_front()
    }

    /// Adds jobs to the end of the backlog.
    pub(crate) fn postpone(&self, jobs: impl Iterator<Item = ApplyJob>) {
        jobs.for_each(|job| self.backlog.lock().push_back(job));
    }

    /// Makes the entries of `batch` after `applied` the first job of the backlog, if there are any. Of the commands for
    /// which clients wait, the first `answered` have a response. The clients of the others go with the job.
    pub(super) fn postpone_entries(&self, batch: &CommittedEntries, applied: LogIndex, mut answered: usize) {
        let Some(mut rest) = batch.after(applied) else { return };
        let mut clients = self.responses.lock();
        for mut client in mem::take(&mut *clients) {
            let front = client.split_front(answered);
            answered -= front.count();
            clients.extend(Some(front).filter(|front| front.count() > 0));
            rest.clients.extend(Some(client).filter(|client| client.count() > 0));
        }
        drop(clients);
        self.backlog.lock().push_front(ApplyJob::Apply(rest));
    }
}
