//! A client that keeps some groups busy.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use bytes::Bytes;
use crossbeam_channel::{Sender, unbounded};
use quorate::node::{Handle, Outcome};

use super::Servers;
use crate::{Failure, counter::Counter, load::Load};

/// The size of a command.
const COMMAND_BYTES: usize = 256;

/// The result of a command of one group.
struct Done {
    group: usize,
    latency: Duration,
    is_applied: bool,
}

impl Servers {
    /// Keeps `outstanding` commands unanswered in each of these groups for this time.
    ///
    /// # Errors
    /// Fails if a command was not applied.
    pub fn load(&self, groups: Range<usize>, outstanding: usize, time: Duration) -> Result<Load, Failure> {
        let leaders: Vec<_> = self.groups[groups].iter().filter_map(super::Group::leader).collect();
        let (done, ended) = unbounded();
        let mut load = Load::begin()?;
        for _ in 0..outstanding {
            leaders.iter().enumerate().for_each(|(group, leader)| propose(leader, group, &done));
        }
        let mut under_way = outstanding * leaders.len();
        let mut now = Instant::now();
        while under_way > 0 {
            let Done { group, latency, is_applied } = ended.recv()?;
            if !is_applied {
                return Err("a command was not applied".into());
            }
            load.record(latency);
            now = Instant::now();
            if load.is_before(now, time) {
                propose(&leaders[group], group, &done);
            } else {
                under_way -= 1;
            }
        }
        Ok(load.ended(now))
    }
}

fn propose(leader: &Handle<Counter>, group: usize, done: &Sender<Done>) {
    let (begin, done) = (Instant::now(), done.clone());
    leader.propose(Bytes::from_static(&[7; COMMAND_BYTES])).on_done(move |outcome| {
        let is_applied = matches!(outcome, Outcome::Applied(_));
        // If the benchmark has failed already, nobody receives this any more.
        let _end = done.send(Done { group, latency: begin.elapsed(), is_applied });
    });
}
