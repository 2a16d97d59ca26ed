//! Another server: whether it is alive, and what the next beat tells it.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    group::GroupId,
    transport::heartbeat::{QuiesceNotice, ServerHeartbeat},
};

/// The maximum number of groups in one beat. The others follow in the next beats, so that a beat never delays the
/// messages behind it for long.
const WORDS_MAX: usize = 4096;

/// Another server with which beats are exchanged.
pub(super) struct Server {
    standing: Standing,
    /// The last beat that arrived from it.
    heard: Option<Heard>,
    /// The number of the last beat that was sent to it.
    sent: u64,
    /// The news for this server: the latest for each group.
    words: BTreeMap<GroupId, Word>,
    /// The group to continue with, if there is too much for one beat.
    next_group: GroupId,
}

/// Whether a server is alive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Standing {
    /// This server has sent beats to it since this time, and none has arrived from it yet.
    Unknown(Duration),
    Alive,
    Dead,
}

struct Heard {
    life: u64,
    number: u64,
    at: Duration,
}

/// News about a group.
enum Word {
    Asleep(QuiesceNotice),
    Awake,
}

impl Server {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            standing: Standing::Unknown(now),
            heard: None,
            sent: 0,
            words: BTreeMap::new(),
            next_group: GroupId::MAIN,
        }
    }

    pub(super) fn is_alive(&self) -> bool {
        self.standing == Standing::Alive
    }

    pub(super) fn is_dead(&self) -> bool {
        self.standing == Standing::Dead
    }

    /// Returns whether the server has just died. This is the case if no beat has arrived for too long, or if this
    /// process was suspended and could not receive any.
    pub(super) fn dies(&mut self, now: Duration, patience: Duration, stood_still: bool) -> bool {
        let was_alive = self.is_alive();
        let since = match (self.standing, &self.heard) {
            (Standing::Unknown(since), _) => since,
            (Standing::Alive, Some(heard)) => heard.at,
            (Standing::Alive, None) | (Standing::Dead, _) => return false,
        };
        if stood_still || now.saturating_sub(since) >= patience {
            self.standing = Standing::Dead;
        }
        was_alive && self.is_dead()
    }

    /// Returns whether a later beat of the same process has already arrived.
    pub(super) fn is_old(&self, beat: &ServerHeartbeat) -> bool {
        self.heard.as_ref().is_some_and(|heard| heard.life == beat.life && heard.number >= beat.number)
    }

    /// Processes a beat. Returns whether the nodes that rely on the server must wake up, because it was not alive
    /// before, or because a beat was lost.
    pub(super) fn hear(&mut self, beat: &ServerHeartbeat, now: Duration) -> bool {
        let was_alive = self.is_alive();
        let (life, number) = (beat.life, beat.number);
        let follows = |heard: &Heard| heard.life == life && heard.number.checked_add(1) == Some(number);
        let has_heard_all = self.heard.as_ref().is_some_and(follows);
        self.heard = Some(Heard { life, number, at: now });
        self.standing = Standing::Alive;
        !was_alive || !has_heard_all
    }

    pub(super) fn say_asleep(&mut self, lull: QuiesceNotice) {
        self.words.insert(lull.group, Word::Asleep(lull));
    }

    pub(super) fn say_awake(&mut self, group: GroupId) {
        self.words.insert(group, Word::Awake);
    }

    pub(super) fn next_beat(&mut self, life: u64) -> ServerHeartbeat {
        self.sent += 1;
        let mut beat = ServerHeartbeat { life, number: self.sent, ..ServerHeartbeat::default() };
        for _ in 0..WORDS_MAX {
            match self.next_word() {
                Some((_, Word::Asleep(lull))) => beat.asleep.push(lull),
                Some((group, Word::Awake)) => beat.awake.push(group),
                None => break,
            }
        }
        beat
    }

    /// Takes the news of the next group in turn, so that no group has to wait for ever.
    fn next_word(&mut self) -> Option<(GroupId, Word)> {
        let group = *self.words.range(self.next_group..).next().or_else(|| self.words.first_key_value())?.0;
        self.next_group = GroupId(group.0.wrapping_add(1));
        self.words.remove_entry(&group)
    }
}
