//! Commands in progress.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::{connection::Preference, pending::Progress, route::GroupRoute, session::Call};
use crate::{protocol::Reply, typed::CallError};

/// A command that its session repeats until there is a reply, and the function that converts this reply.
pub(super) struct Write<T> {
    pub(super) route: Arc<GroupRoute>,
    pub(super) call: Call,
    pub(super) decode: fn(Reply) -> Result<T, CallError>,
}

impl<T> Write<T> {
    fn finish(&self, end: Result<Reply, CallError>) -> Result<T, CallError> {
        if matches!(end, Ok(_) | Err(CallError::ReplyDiscarded)) {
            self.route.watermark.record_write();
        }
        match end {
            Ok(Reply::Skipped) => Err(CallError::Skipped),
            Ok(Reply::NotEncoded(reason)) => Err(CallError::ReplyNotEncoded(reason.into())),
            Ok(reply @ (Reply::User(_) | Reply::Epoch(_))) => (self.decode)(reply),
            Err(error) => Err(self.route.explain(error, Preference::Leader)),
        }
    }
}

impl<T> Progress<T, CallError> for Write<T> {
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        self.route.check_may_wait(true)?;
        let end = self.call.wait(timeout);
        self.finish(end)
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        self.call.poll(context).map(|end| self.finish(end))
    }
}
