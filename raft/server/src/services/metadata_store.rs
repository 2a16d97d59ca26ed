//! Reads and updates the cluster metadata through the local metadata replica.

#![expect(clippy::wildcard_enum_match_arm, reason = "all unexpected replies are treated alike")]

use std::{ops::Deref, sync::Arc, time::Duration};

use super::{
    retry,
    timing::{GRACE_PERIOD, OPERATION_TIMEOUT, RESPONSE_TIMEOUT},
};
use crate::{
    admin::{AdminError, BlockedOn, RejectionCause, rejected},
    env::Instant,
    group::GroupId,
    metadata::{GroupReply, MetadataCommand, MetadataReply, ServerId},
    node::{NodeStatus, Outcome, RejectionReason, StatusChanges},
    protocol::{ErrorResponse, Reply},
    replica::{MetadataCache, Replica},
    sessions::SessionResponse,
    task::{block_on, timeout},
    util::{codec, list},
};

/// How long a lookup waits for the leader to confirm that the metadata is up to date.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The metadata service. Dereferences to the metadata cache, which provides the methods that need no leader.
pub(crate) struct MetadataStore {
    cache: Arc<MetadataCache>,
    /// The local metadata replica. It is never restarted: if it stops, so does the server.
    replica: Arc<Replica>,
}

impl MetadataStore {
    pub(crate) const fn new(cache: Arc<MetadataCache>, replica: Arc<Replica>) -> Self {
        Self { cache, replica }
    }

    /// Returns the status of the local metadata replica.
    pub(crate) fn status(&self) -> NodeStatus {
        self.replica.node.status()
    }

    pub(crate) fn status_changes(&self) -> StatusChanges {
        self.replica.node.status_changes()
    }

    pub(crate) fn leads(&self) -> bool {
        self.replica.leads()
    }

    /// Proposes a command without waiting for the result. The caller must retry if it does not take effect.
    pub(crate) fn submit(&self, command: &MetadataCommand) {
        let _ticket = self.replica.submit(command.encode());
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.status().core.leader.is_some()
    }

    /// Waits until this server has applied all metadata committed before the call. Returns false if no leader
    /// confirms the read in time.
    pub(crate) async fn sync(&self) -> bool {
        let has_synced = matches!(
            timeout(RESPONSE_TIMEOUT, self.replica.read_barrier()).await,
            Some(Outcome::Applied(()))
        );
        if has_synced {
            self.mark_synced();
        }
        has_synced
    }

    /// Blocking version of [`sync`](Self::sync) that retries until it succeeds or `limit` elapses.
    pub(crate) fn sync_within(&self, limit: Duration) -> Result<(), AdminError> {
        self.retry(limit, |rest| block_on(timeout(rest, self.sync()))?.then_some(Ok(())))
    }

    /// Proposes metadata commands, which are applied in order, and returns their replies.
    pub(crate) async fn propose(
        &self,
        commands: &[MetadataCommand],
    ) -> Outcome<Result<Vec<MetadataReply>, UndecodableReply>> {
        let ticket = self.replica.submit_all(commands.iter().map(MetadataCommand::encode).collect());
        ticket.await.map(decode_replies)
    }

    /// Blocking version of [`propose`](Self::propose) that retries until the outcome is known. All commands
    /// that change the tables are safe to retry. Fails if the placement table rejects a command.
    pub(crate) fn commit(
        &self,
        commands: &[MetadataCommand],
        limit: Duration,
    ) -> Result<Vec<MetadataReply>, AdminError> {
        let replies = self.retry(limit, |rest| {
            block_on(timeout(rest.min(RESPONSE_TIMEOUT), self.propose(commands)))?.applied().map(Ok)
        })?;
        let replies = replies.or_else(|error| rejected(RejectionCause::NotPossible, error.to_string()))?;
        for reply in &replies {
            if let MetadataReply::Groups(reply) = reply {
                self.check_reply(*reply)?;
            }
        }
        Ok(replies)
    }

    /// Commits one command, and returns its reply.
    pub(crate) fn commit_one(&self, command: MetadataCommand) -> Result<MetadataReply, AdminError> {
        self.commit(&[command], OPERATION_TIMEOUT)?.pop().ok_or(AdminError::Aborted)
    }

    /// Retries `attempt` until it returns a result, the server stops, or `limit` elapses.
    pub(crate) fn retry<T>(
        &self,
        limit: Duration,
        attempt: impl FnMut(Duration) -> Option<Result<T, AdminError>>,
    ) -> Result<T, AdminError> {
        retry(&self.replica, limit, attempt)
    }

    /// Retries `attempt` until it returns a value or fails. An `InProgress` error is retried during the grace
    /// period, and is turned into a rejection after that.
    pub(crate) fn retry_with_grace<T>(
        &self,
        blocked_on: &BlockedOn,
        attempt: impl Fn() -> Result<Option<T>, AdminError>,
    ) -> Result<T, AdminError> {
        let begin = Instant::now();
        self.retry(OPERATION_TIMEOUT, |_| {
            let is_last = begin.elapsed() >= GRACE_PERIOD;
            match attempt() {
                Err(AdminError::InProgress(reason)) if is_last => {
                    return Some(rejected(RejectionCause::Unhealthy, reason));
                }
                Err(AdminError::InProgress(reason)) => blocked_on.set(reason),
                end => return end.transpose(),
            }
            None
        })
    }

    /// Converts a rejection from the placement table into an operator-facing error.
    pub(crate) fn check_reply(&self, reply: GroupReply) -> Result<(), AdminError> {
        let name = |server| self.describe_server(server);
        let cause = match reply {
            GroupReply::NoGroup => RejectionCause::UnknownGroup,
            GroupReply::NoServer(_) => RejectionCause::UnknownServer,
            _ => RejectionCause::NotPossible,
        };
        let message = match reply {
            GroupReply::Done | GroupReply::Is(_) => return Ok(()),
            GroupReply::Full => "the cluster has run out of group IDs; create another cluster".to_owned(),
            GroupReply::NoGroup => "the group was removed".to_owned(),
            GroupReply::NoServer(server) => {
                format!(
                    "{} is not a member of the cluster, is a read replica, or is joining or being removed; \
                     choose another server",
                    name(server)
                )
            }
            GroupReply::NoReplica(server) => {
                format!("the group has no voting replica on {}", name(server))
            }
            GroupReply::HasReplica(server) => {
                format!("the group already has a replica on {}; choose another server", name(server))
            }
        };
        rejected(cause, message)
    }

    /// Formats a server's ID and address for operator-facing messages.
    pub(crate) fn describe_server(&self, server: ServerId) -> String {
        match self.address_of(server) {
            Some(address) => format!("{server} at {address}"),
            None => server.to_string(),
        }
    }

    /// Looks up a group ID by name in the local, possibly stale, metadata.
    pub(crate) fn group_named(&self, name: &str) -> Option<GroupId> {
        self.snapshot().groups.find(name)
    }

    /// Looks up a server by address or by ID, such as `n3`. IDs of removed servers also resolve, so that a
    /// removal can be retried.
    pub(crate) fn server_named(&self, server: &str) -> Result<ServerId, AdminError> {
        // Use the latest known addresses, because the member table may still list this address for another
        // server that has since moved.
        let addresses = self.addresses();
        let by_address = addresses.iter().find(|(_, address)| address.is(server)).map(|(node, _)| *node);
        let members = &self.snapshot().members;
        let by_id =
            parse_id(server).filter(|node| members.get(*node).is_some() || members.was_removed(*node));
        if let Some(node) = by_address.or(by_id) {
            return Ok(node);
        }
        let known = list(addresses.keys().map(|server| self.describe_server(*server)));
        rejected(
            RejectionCause::UnknownServer,
            format!("{server} is not a server of this cluster; its servers are {known}"),
        )
    }

    /// Fails if this server has stopped or knows no metadata leader, and so cannot start an operation. Does
    /// not wait for a leader, because another server may know one.
    pub(crate) fn require_leader(&self) -> Result<(), RejectionReason> {
        if self.replica.node.stop_reason().is_some() {
            return Err(RejectionReason::Stopped);
        }
        if self.has_leader() { Ok(()) } else { Err(RejectionReason::NoLeader) }
    }

    /// Looks up a group by name. Stale metadata may refer to a group that was since removed and recreated, so
    /// it is used only while the metadata group has no leader. This fallback keeps the other groups
    /// available, and is disabled if `must_exist` is set.
    pub(crate) async fn find_group(
        &self,
        name: &str,
        must_exist: bool,
    ) -> Result<Option<GroupId>, ErrorResponse> {
        let has_synced = timeout(LOOKUP_TIMEOUT, self.sync()).await == Some(true);
        if must_exist && !has_synced {
            self.require_leader()?;
            return Err(RejectionReason::NoLeader.into());
        }
        match self.group_named(name) {
            Some(_) if !self.has_synced() => Err(RejectionReason::NoLeader.into()),
            None if must_exist => Err(ErrorResponse::OperationRejected(
                RejectionCause::UnknownGroup,
                format!("there is no group {name}"),
            )),
            found => Ok(found),
        }
    }

    pub(crate) async fn find_server(&self, server: &str) -> Result<ServerId, ErrorResponse> {
        self.require_leader()?;
        if timeout(LOOKUP_TIMEOUT, self.sync()).await != Some(true) {
            return Err(RejectionReason::NoLeader.into());
        }
        self.server_named(server).map_err(|error| {
            ErrorResponse::OperationRejected(RejectionCause::UnknownServer, error.to_string())
        })
    }
}

impl Deref for MetadataStore {
    type Target = MetadataCache;

    fn deref(&self) -> &MetadataCache {
        &self.cache
    }
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot decode a reply from the metadata group; check the cluster status before retrying")]
pub(crate) struct UndecodableReply;

fn decode_replies(responses: Vec<SessionResponse>) -> Result<Vec<MetadataReply>, UndecodableReply> {
    let decode = |response| match response {
        SessionResponse::Applied(Reply::User(reply)) => codec::decode(&reply).ok(),
        _ => None,
    };
    let replies: Option<_> = responses.into_iter().map(decode).collect();
    replies.ok_or(UndecodableReply)
}

/// Parses a server ID such as `n3`. An ID has no port, so it cannot be confused with an address.
fn parse_id(server: &str) -> Option<ServerId> {
    server.strip_prefix('n')?.parse().ok().map(ServerId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_that_cannot_be_decoded_is_an_error() {
        let done = || SessionResponse::Applied(Reply::User(codec::encode(&MetadataReply::Done)));
        assert_eq!(decode_replies(vec![done()]), Ok(vec![MetadataReply::Done]));
        for reply in [Reply::User(vec![0xff].into()), Reply::NotEncoded("too large".to_owned())] {
            assert!(decode_replies(vec![done(), SessionResponse::Applied(reply)]).is_err());
        }
    }
}
