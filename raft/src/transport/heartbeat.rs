//! The heartbeat between two servers, which covers all groups that they share.

use std::sync::Arc;

use bytes::{Buf, BufMut};

use crate::{
    consensus::{LogIndex, NodeId, Term},
    group::GroupId,
};

/// A heartbeat from one server to another, with the changes since the last one.
///
/// The documentation of the module `runtime::quiesce` explains what the receiver does with it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServerHeartbeat {
    /// A random number that the sender chose when it was started.
    pub boot_id: u64,
    /// The number of the server heartbeat for this receiver. It grows by one each time, so that the receiver notices
    /// missing server heartbeats.
    pub number: u64,
    /// The groups whose leader is on the sender and has quiesced.
    pub quiesced: Vec<QuiesceNotice>,
    /// The groups whose replica on the receiver must not quiesce. The sender's replica was their quiesced leader and has
    /// woken up, or it has lost contact to its leader.
    pub awake: Vec<GroupId>,
}

/// Announces that a leader has quiesced. A follower may quiesce too if it is in the same term and has committed all
/// entries up to `last`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuiesceNotice {
    /// The group.
    pub group: GroupId,
    /// The leader's term.
    pub term: Term,
    /// The last entry of the leader's log, which is committed.
    pub last: LogIndex,
}

/// A transport that carries heartbeats between servers. [`TcpTransport`](crate::TcpTransport) is the only one.
pub trait HeartbeatTransport: Clone + Send + 'static {
    /// Returns the random number that distinguishes this process from earlier ones on the same server.
    fn boot_id(&self) -> u64;

    /// Passes the heartbeats that arrive from now on to `inbox`.
    fn receive_server_heartbeats(&self, inbox: Arc<dyn HeartbeatInbox>);

    /// Sends a heartbeat to the server `to`, or drops it if there is no connection.
    fn send_server_heartbeat(&self, to: NodeId, heartbeat: ServerHeartbeat);
}

/// Receives server heartbeats.
pub trait HeartbeatInbox: Send + Sync {
    /// Handles a server heartbeat from the server `from`. Must not block for long.
    fn receive(&self, from: NodeId, heartbeat: ServerHeartbeat);
}

impl ServerHeartbeat {
    const HEAD_BYTES: usize = 20;
    const NOTICE_BYTES: usize = 20;
    const GROUP_BYTES: usize = 4;

    /// Appends the encoded server heartbeat to `buffer`. `docs/wire-format.md` specifies the format.
    pub(crate) fn encode(&self, buffer: &mut impl BufMut) {
        buffer.put_u64(self.boot_id);
        buffer.put_u64(self.number);
        buffer.put_u32(u32::try_from(self.quiesced.len()).unwrap_or(u32::MAX));
        for QuiesceNotice { group, term, last } in &self.quiesced {
            buffer.put_u32(group.0);
            buffer.put_u64(term.0);
            buffer.put_u64(last.0);
        }
        self.awake.iter().for_each(|group| buffer.put_u32(group.0));
    }

    /// Returns the size of the encoded server heartbeat.
    pub(crate) fn encoded_len(&self) -> usize {
        Self::HEAD_BYTES + Self::NOTICE_BYTES * self.quiesced.len() + Self::GROUP_BYTES * self.awake.len()
    }

    /// Decodes a server heartbeat, or returns `None` if the bytes are invalid.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (boot_id, number) = (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?);
        let notices = usize::try_from(bytes.try_get_u32().ok()?).ok()?.checked_mul(Self::NOTICE_BYTES)?;
        let (notices, groups) = bytes.split_at_checked(notices)?;
        if !groups.len().is_multiple_of(Self::GROUP_BYTES) {
            return None;
        }
        let notice = |mut bytes: &[u8]| QuiesceNotice {
            group: GroupId(bytes.get_u32()),
            term: Term(bytes.get_u64()),
            last: LogIndex(bytes.get_u64()),
        };
        Some(Self {
            boot_id,
            number,
            quiesced: notices.chunks_exact(Self::NOTICE_BYTES).map(notice).collect(),
            awake: groups.chunks_exact(Self::GROUP_BYTES).map(|mut bytes| GroupId(bytes.get_u32())).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat() -> ServerHeartbeat {
        let notice =
            |group, last| QuiesceNotice { group: GroupId(group), term: Term(0x0102), last: LogIndex(last) };
        let quiesced = vec![notice(1, 7), notice(u32::MAX, u64::MAX)];
        ServerHeartbeat { boot_id: 0x0a0b, number: 5, quiesced, awake: [2, 3].map(GroupId).to_vec() }
    }

    #[test]
    fn a_beat_survives_its_way() {
        for heartbeat in
            [ServerHeartbeat::default(), heartbeat(), ServerHeartbeat { quiesced: Vec::new(), ..heartbeat() }]
        {
            let mut bytes = Vec::new();
            heartbeat.encode(&mut bytes);
            assert_eq!(bytes.len(), heartbeat.encoded_len());
            assert_eq!(ServerHeartbeat::decode(&bytes), Some(heartbeat));
        }
    }

    #[test]
    fn the_bytes_are_those_of_the_table() {
        let mut bytes = Vec::new();
        heartbeat().encode(&mut bytes);
        assert_eq!(bytes[..20], [0, 0, 0, 0, 0, 0, 10, 11, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 2]);
        assert_eq!(bytes[20..40], [0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert_eq!(bytes[60..], [0, 0, 0, 2, 0, 0, 0, 3]);
    }

    #[test]
    fn what_was_cut_off_or_counts_wrongly_is_no_beat() {
        let mut bytes = Vec::new();
        heartbeat().encode(&mut bytes);
        let is_whole = |length: &usize| ServerHeartbeat::decode(&bytes[..*length]).is_some();
        // A shortened server heartbeat is only valid if it is cut between two groups at the end.
        assert!((0..=bytes.len()).filter(is_whole).eq([60, 64, 68]));
        bytes[16..20].fill(0xff);
        assert_eq!(ServerHeartbeat::decode(&bytes), None);
    }
}
