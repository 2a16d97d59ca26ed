//! Notifications of a server about its leadership and the status of its cluster.

use super::Server;
use crate::{
    runtime::{NodeStatus, StatusChanges, leadership::LeadershipChanges},
    typed::{CallError, State},
};

impl<R: State> Server<R> {
    /// Returns an iterator that tells when this server becomes the leader, and when it steps down. Use it for work that
    /// only one server may do at a time. See [`LeadershipChanges`] and the example `workers`.
    ///
    /// ```no_run
    /// # use quorate::{LeadershipChange, Replicated, Server};
    /// # fn example<R: Replicated>(server: &Server<R>, send_next_mail: impl Fn(quorate::FencingToken)) {
    /// for change in server.leadership() {
    ///     if let LeadershipChange::Started(guard) = change {
    ///         while guard.is_held() {
    ///             send_next_mail(guard.token()); // one short step
    ///         }
    ///     }
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn leadership(&self) -> LeadershipChanges {
        self.handle.leadership()
    }

    /// Begins a new [epoch](crate::FencingToken::epoch), and returns its number. All later fencing tokens of the
    /// cluster are greater than all earlier ones. The leader gets a new guard.
    ///
    /// Call this if resources refuse the tokens of the cluster because they have seen greater ones. This happens if
    /// **all** servers were reset to an earlier state, for example because the disks of their virtual machines were
    /// restored. It is not necessary after founding a new cluster, which begins with a new epoch.
    ///
    /// The number is the time of this server's clock in milliseconds since 1970. If this clock is wrong, or was wrong
    /// when an earlier epoch began, set `at_least` to the greatest epoch that a resource has seen, plus one. Otherwise
    /// set it to 0.
    ///
    /// # Errors
    /// [`CallError`], which tells whether it is possible that the epoch has begun. It is safe to begin another one.
    pub fn begin_epoch(&self, at_least: u64) -> Result<u64, CallError> {
        self.access.begin_epoch(at_least)
    }

    /// Returns the latest status of the server. It prints as a table of the cluster's members, followed by the current
    /// problems: see [`NodeStatus`].
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.handle.status()
    }

    /// Returns an iterator over the server's status. It returns a new status whenever something important changes: see
    /// [`StatusChanges`].
    #[must_use]
    pub fn watch(&self) -> StatusChanges {
        self.handle.status_changes()
    }
}
