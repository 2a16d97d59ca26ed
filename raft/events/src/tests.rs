//! Compares the log with a list of everything that was ever pushed. `tests/system` tests it on servers.

use std::collections::BTreeMap;

use quorate::state::{Digest, decode, encode};
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

use crate::{
    EventCommand, EventLog, EventQuery, Limit, LogError, Position,
    fragments::Fragments,
    protocol::{Command, Page, Query, Read},
};

fn read<E: serde::Serialize + serde::de::DeserializeOwned>(
    log: &EventLog<E>,
    after: Position,
    offset: usize,
) -> Page {
    let consumer = "a".to_owned();
    let read = Read { consumer, after, skips_acknowledged: false, through: None, offset, max_bytes: 2_000 };
    log.query(EventQuery(Query::Read(read))).0
}

fn log_of<E>(events: impl IntoIterator<Item = E>) -> EventLog<E> {
    let mut log = EventLog::default().with_consumer("a");
    log.begin_epoch(1);
    for event in events {
        log.push(event);
    }
    log
}

#[derive(Clone)]
struct Model {
    /// Each event's position, weight and value.
    history: Vec<(Position, u64, u64)>,
    freed: usize,
    consumers: BTreeMap<&'static str, usize>,
    limit: Limit,
}

impl Model {
    fn weight(&self) -> u64 {
        self.history[self.freed..].iter().map(|(_, weight, _)| weight).sum()
    }

    fn trim(&mut self) {
        self.freed = self.freed.max(self.consumers.values().copied().min().unwrap_or(0));
        if let Limit::DropOldest(limit) = self.limit {
            while self.weight() > limit && self.freed + 1 < self.history.len() {
                self.freed += 1;
            }
        }
    }

    /// Returns the number of events up to `position`, if the history has it.
    fn count_through(&self, position: Position) -> Option<usize> {
        let positions = self.history.iter().map(|(position, ..)| *position);
        [Position::START].into_iter().chain(positions).position(|known| known == position)
    }

    fn check(&self, log: &EventLog<u64>, after: Position) {
        let kept = self.history[self.freed..].iter().map(|(position, _, event)| (*position, event));
        assert!(log.iter().eq(kept));
        assert_eq!(log.weight(), self.weight());
        assert_eq!(log.is_full(), matches!(self.limit, Limit::Backpressure(limit) if self.weight() >= limit));
        let expected = match self.count_through(after) {
            None => Err(LogError::Discarded(after)),
            Some(count) if count < self.freed => Err(LogError::Freed(after)),
            Some(_) if !self.consumers.contains_key("a") => Err(LogError::NotRegistered("a".into())),
            Some(count) => Ok(&self.history[count..]),
        };
        match (read(log, after, 0), expected) {
            (Page::Failed(error), Err(expected)) => assert_eq!(error, expected),
            (Page::Empty, Ok([])) => {}
            (Page::Events { events, .. }, Ok(expected)) => {
                let decoded = events
                    .iter()
                    .map(|(position, weight, bytes)| (*position, *weight, decode(bytes).unwrap()));
                assert_eq!(decoded.collect::<Vec<_>>(), expected[..events.len()]);
            }
            (page, expected) => panic!("{page:?} instead of {expected:?}"),
        }
    }
}

/// Applies a random command of a consumer to both.
fn apply_command(log: &mut EventLog<u64>, model: &mut Model, position: Position, random: &mut Pcg64Mcg) {
    let name = if random.random() { "a" } else { "b" };
    let consumer = name.to_owned();
    let count = model.count_through(position);
    match random.random_range(0..8) {
        0 => {
            log.apply(EventCommand::remove(name));
            model.consumers.remove(name);
        }
        1 => {
            log.apply(EventCommand::register(name));
            model.consumers.entry(name).or_insert(model.history.len());
        }
        2 => {
            log.apply(EventCommand(Command::Resume { consumer, position }));
            if let Some(count) = count.filter(|count| *count >= model.freed) {
                model.consumers.insert(name, count);
            }
        }
        _ => {
            log.apply(EventCommand(Command::Acknowledge { consumer, position }));
            if let (Some(count), Some(acknowledged)) = (count, model.consumers.get_mut(name)) {
                *acknowledged = count.max(*acknowledged);
            }
        }
    }
}

#[test]
fn log_matches_its_model_across_restores() {
    for seed in 0..30 {
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let limit = Limit::Backpressure(100);
        let mut model = Model { history: Vec::new(), freed: 0, consumers: BTreeMap::new(), limit };
        let mut log = EventLog::new(limit);
        let mut epoch = 1;
        log.begin_epoch(epoch);
        let mut backup = (encode(&log).unwrap(), model.clone());
        let mut positions = vec![Position::START];
        for _ in 0..200 {
            let position = positions[positions.len() - 1 - random.random_range(0..positions.len().min(150))];
            match random.random_range(0..20) {
                0 => backup = (encode(&log).unwrap(), model.clone()),
                1 => {
                    log = decode(&backup.0).unwrap();
                    model = backup.1.clone();
                    epoch += 1;
                    log.begin_epoch(epoch);
                }
                2 => {
                    let weight = random.random_range(0..300);
                    model.limit =
                        if random.random() { Limit::DropOldest(weight) } else { Limit::Backpressure(weight) };
                    log.set_limit(model.limit);
                }
                3..10 => apply_command(&mut log, &mut model, position, &mut random),
                _ => {
                    for _ in 0..random.random_range(1..20) {
                        let weight = random.random_range(0..4);
                        let event = random.random();
                        log.push_weighted(event, weight);
                        let position = Position { epoch, number: model.history.len() as u64 + 1 };
                        model.history.push((position, weight, event));
                        positions.push(position);
                    }
                }
            }
            model.trim();
            model.check(&log, position);
        }
    }
}

#[test]
fn digest_sees_the_order_of_events() {
    assert_ne!(Digest::of(&log_of([1, 2])), Digest::of(&log_of([2, 1])));
}

#[test]
fn clone_keeps_its_events() {
    let mut log = log_of(0..100);
    let (clone, encoded) = (log.clone(), encode(&log).unwrap());
    log.push(100);
    log.apply(EventCommand(Command::Acknowledge { consumer: "a".into(), position: (1, 70).into() }));
    assert_eq!((log.weight(), encode(&clone).unwrap()), (31, encoded));
}

#[test]
fn event_that_cannot_be_encoded_is_reported_after_the_earlier_ones() {
    /// The second variant decodes as the first.
    #[derive(serde::Serialize, serde::Deserialize)]
    #[serde(untagged)]
    enum Ambiguous {
        First(u8),
        Second(u8),
    }

    let log = log_of([Ambiguous::First(1), Ambiguous::Second(2)]);
    assert!(matches!(read(&log, Position::START, 0), Page::Events { events, .. } if events.len() == 1));
    assert!(matches!(read(&log, (1, 1).into(), 0), Page::Failed(LogError::NotEncoded { number: 2, .. })));
}

#[test]
fn fragments_of_different_encodings_are_not_mixed() {
    let servers = ["a", "b"].map(|letter| log_of([letter.repeat(5_000)]));
    let mut fragments = Fragments::default();
    let whole = (0..10).find_map(|request| {
        let page = read(&servers[request.min(1)], Position::START, fragments.len());
        let Page::Fragment { event: (_, _, fragment), size, checksum, .. } = page else { panic!("{page:?}") };
        fragments.add(&fragment, size, checksum)
    });
    assert_eq!(decode::<String>(&whole.unwrap()), Ok("b".repeat(5_000)));
}
