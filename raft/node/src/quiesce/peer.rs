//! Another server: whether it is alive, and what the next server heartbeat tells it.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    group::GroupId,
    transport::heartbeat::{QuiesceNotice, ServerHeartbeat},
};

/// The maximum number of groups in one server heartbeat. The others follow in the next server heartbeats, so
/// that a server heartbeat never delays the messages behind it for long.
const UPDATES_MAX: usize = 4096;

/// Another server with which server heartbeats are exchanged.
pub(super) struct Peer {
    liveness: Liveness,
    /// The boot id and the number of the last server heartbeat that arrived from it.
    heard: Option<(u64, u64)>,
    /// The number of the last server heartbeat that was sent to it.
    sent: u64,
    /// The news for this server: the latest for each group. Without a notice, the group is awake.
    updates: BTreeMap<GroupId, Option<QuiesceNotice>>,
    /// The group to continue with, if there is too much for one server heartbeat.
    next_group: GroupId,
}

/// Whether a server is alive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Liveness {
    /// This server has sent server heartbeats to it since this time, and none has arrived from it yet.
    Unknown(Duration),
    /// The last server heartbeat arrived from it at this time.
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

    /// Returns whether the server has just died. This is the case if no server heartbeat has arrived for too
    /// long, or if this process was suspended and could not receive any.
    pub(super) fn check_timeout(&mut self, now: Duration, timeout: Duration, was_suspended: bool) -> bool {
        let was_alive = self.is_alive();
        let (Liveness::Unknown(since) | Liveness::Alive(since)) = self.liveness else { return false };
        if was_suspended || now.saturating_sub(since) >= timeout {
            self.liveness = Liveness::Dead;
        }
        was_alive && self.is_dead()
    }

    /// Returns whether a later server heartbeat of the same process has already arrived.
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

    /// Takes the news of the next group in turn, so that no group has to wait for ever.
    fn next_update(&mut self) -> Option<(GroupId, Option<QuiesceNotice>)> {
        let group =
            *self.updates.range(self.next_group..).next().or_else(|| self.updates.first_key_value())?.0;
        self.next_group = GroupId(group.0.wrapping_add(1));
        self.updates.remove_entry(&group)
    }
}
