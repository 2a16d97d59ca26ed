//! Per-peer state: the server's liveness, and the updates queued for the next server heartbeat to it.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    group::GroupId,
    transport::heartbeat::{QuiesceNotice, ServerHeartbeat},
};

/// Maximum number of group updates per server heartbeat. The rest go into later heartbeats, so that a
/// heartbeat never holds up other messages for long.
const UPDATES_MAX: usize = 4096;

/// A server that this one exchanges server heartbeats with.
pub(super) struct Peer {
    liveness: Liveness,
    /// Boot ID and sequence number of the last server heartbeat received from the peer.
    heard: Option<(u64, u64)>,
    /// Sequence number of the last server heartbeat sent to the peer.
    sent: u64,
    /// The latest unsent update for each group. `None` means that the group is awake.
    updates: BTreeMap<GroupId, Option<QuiesceNotice>>,
    /// The group to resume from when the updates do not fit into one server heartbeat.
    next_group: GroupId,
}

/// Whether a server is alive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Liveness {
    /// Server heartbeats have been sent to the peer since this time, but none has been received yet.
    Unknown(Duration),
    /// The peer's last server heartbeat arrived at this time.
    Alive(Duration),
    Dead,
}

impl Peer {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            liveness: Liveness::Unknown(now),
            heard: None,
            sent: 0,
            updates: BTreeMap::new(),
            next_group: GroupId::DEFAULT,
        }
    }

    pub(super) fn is_alive(&self) -> bool {
        matches!(self.liveness, Liveness::Alive(_))
    }

    pub(super) fn is_dead(&self) -> bool {
        self.liveness == Liveness::Dead
    }

    /// Returns whether the peer is newly considered dead, either because its server heartbeats timed out or
    /// because this process was suspended and could not receive any.
    pub(super) fn check_timeout(&mut self, now: Duration, timeout: Duration, was_suspended: bool) -> bool {
        let was_alive = self.is_alive();
        let (Liveness::Unknown(since) | Liveness::Alive(since)) = self.liveness else { return false };
        if was_suspended || now.saturating_sub(since) >= timeout {
            self.liveness = Liveness::Dead;
        }
        was_alive && self.is_dead()
    }

    /// Returns whether `heartbeat` is a duplicate of, or older than, one already received from the same
    /// process.
    pub(super) fn is_old(&self, heartbeat: &ServerHeartbeat) -> bool {
        self.heard.is_some_and(|(boot_id, number)| boot_id == heartbeat.boot_id && number >= heartbeat.number)
    }

    /// Processes a server heartbeat. Returns whether the nodes that rely on the server must wake up, because
    /// it was not alive before, or because a server heartbeat was lost.
    pub(super) fn receive(&mut self, heartbeat: &ServerHeartbeat, now: Duration) -> bool {
        let was_alive = self.is_alive();
        let boot_id = heartbeat.boot_id;
        let number = heartbeat.number;
        let before = self.heard.replace((boot_id, number));
        let has_heard_all = number.checked_sub(1).is_some_and(|previous| before == Some((boot_id, previous)));
        self.liveness = Liveness::Alive(now);
        !was_alive || !has_heard_all
    }

    pub(super) fn announce_quiesced(&mut self, notice: QuiesceNotice) {
        self.updates.insert(notice.group, Some(notice));
    }

    pub(super) fn announce_awake(&mut self, group: GroupId) {
        self.updates.insert(group, None);
    }

    pub(super) fn next_heartbeat(&mut self, boot_id: u64) -> ServerHeartbeat {
        self.sent += 1;
        let mut heartbeat = ServerHeartbeat { boot_id, number: self.sent, ..ServerHeartbeat::default() };
        for _ in 0..UPDATES_MAX {
            match self.next_update() {
                Some((_, Some(notice))) => heartbeat.quiesced.push(notice),
                Some((group, None)) => heartbeat.awake.push(group),
                None => break,
            }
        }
        heartbeat
    }

    /// Takes the next group's update in round-robin order, so that no group starves.
    fn next_update(&mut self) -> Option<(GroupId, Option<QuiesceNotice>)> {
        let group =
            *self.updates.range(self.next_group..).next().or_else(|| self.updates.first_key_value())?.0;
        self.next_group = GroupId(group.0.wrapping_add(1));
        self.updates.remove_entry(&group)
    }
}
