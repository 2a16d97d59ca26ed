//! Delivers events to an external system from the leader.

use std::time::Duration;

use quorate::{FencingToken, GroupApi, LeadershipChange, LeadershipGuard, LocalGroup, state::State};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    EventError, EventSource, Position,
    consumer::{Record, Start},
    wait::{Blocking, run_blocking},
};

/// The backoff after a failed delivery doubles from the first value to the second.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long the leader waits for an answer before it checks its guard again.
const GUARD_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// One attempt to deliver an event.
#[derive(Debug)]
#[non_exhaustive]
pub struct Delivery<'a, E> {
    /// The event.
    pub event: &'a E,
    /// The event's idempotency key: `group/outbox/position`, such as `main/webhook/1799569361311-7`. It is the same in
    /// every attempt, also on another leader and after a restore. The position alone repeats between groups.
    pub key: &'a str,
    /// The event's position.
    pub position: Position,
    /// The leader's token, with which the receiver can reject a deposed leader.
    pub token: FencingToken,
}

impl<S: State<Answer: PartialEq>, E: Serialize + DeserializeOwned> EventSource<S, E> {
    /// Passes each event to `send` while this server leads the group, in order and at least once. Run this on a thread
    /// of every server. It returns when the server stops, or the group is removed.
    ///
    /// `name` must be [registered](crate::EventLog::with_consumer). After a leader change, delivery resumes at its
    /// acknowledged position, so the receiver must deduplicate by [`Delivery::key`].
    ///
    /// If `send` fails, it gets the same event again, after a backoff of 0.1 to 10 seconds. The error is dropped, so
    /// log it in `send`. To give up on an event, return `Ok`. Give `send` a timeout, because it delays all later events
    /// of this outbox.
    ///
    /// This method also [adopts](Self::adopt) a new log.
    ///
    /// # Errors
    /// If the log cannot serve the outbox, for example because `name` was removed. Failed requests are retried.
    /// **After an error, this server delivers nothing, even as the leader.** Unless the outbox was removed on purpose,
    /// log the error and call this again after a backoff.
    pub fn run_outbox<X>(
        &self,
        group: &LocalGroup<S>,
        name: &str,
        mut send: impl FnMut(Delivery<'_, E>) -> Result<(), X>,
    ) -> Result<(), EventError> {
        for change in group.leadership() {
            let LeadershipChange::Started(guard) = change else { continue };
            while guard.is_held() {
                match self.try_adopt(group) {
                    Ok(true) => break,
                    Ok(false) | Err(EventError::Call(_)) => group.sleep(BACKOFF_MIN),
                    Err(error) => return Err(error),
                }
            }
            self.deliver(group, group.group_name(), &guard, name, &mut send)?;
        }
        Ok(())
    }

    /// Runs an [outbox](Self::run_outbox) for as long as `guard` is held. Use this in the simulator's `run_leader`.
    /// `group_name` starts each [key](Delivery::key).
    ///
    /// # Errors
    /// As for [`run_outbox`](Self::run_outbox).
    pub fn deliver<X>(
        &self,
        group: &impl GroupApi<S>,
        group_name: &str,
        guard: &LeadershipGuard,
        name: &str,
        mut send: impl FnMut(Delivery<'_, E>) -> Result<(), X>,
    ) -> Result<(), EventError> {
        let mut consumer = self.consumer_from(group, name, Position::START, Start::Acknowledged);
        'leading: while guard.is_held() {
            let records = match run_blocking(consumer.read(&mut Blocking, GUARD_CHECK_INTERVAL, None)) {
                Err(EventError::Call(_)) => {
                    group.sleep(BACKOFF_MIN);
                    continue;
                }
                records => records?,
            };
            for Record { position, weight, event } in records {
                let key = format!("{group_name}/{name}/{position}");
                let mut backoff = BACKOFF_MIN;
                loop {
                    if !guard.is_held() {
                        break 'leading;
                    }
                    if send(Delivery { event: &event, key: &key, position, token: guard.token() }).is_ok() {
                        break;
                    }
                    // The receiver may be down for long, so do not hold back the events that it has accepted.
                    consumer.acknowledge();
                    sleep_while_held(group, guard, backoff);
                    backoff = BACKOFF_MAX.min(backoff * 2);
                }
                consumer.on_processed(position, weight);
                consumer.acknowledge_if_due();
            }
        }
        // Saves the next leader from repeating the last deliveries.
        consumer.close(GUARD_CHECK_INTERVAL);
        Ok(())
    }
}

fn sleep_while_held<S: State>(group: &impl GroupApi<S>, guard: &LeadershipGuard, duration: Duration) {
    let end = group.now() + duration;
    while guard.is_held() && group.now() < end {
        group.sleep(BACKOFF_MIN);
    }
}
