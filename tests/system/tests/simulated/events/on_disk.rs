//! Tests a state machine that keeps its events in its own table, as the guide describes.

use std::{collections::BTreeMap, io::Read, path::Path};

use bytes::Bytes;
use quorate::state::{Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine, decode, encode};
use quorate_events::EventIndex;
use serde::{Deserialize, Serialize};

use super::{bank::Balances, *};

const EVENTS: EventSource<OnDisk<Database>, Old> =
    EventSource::new(Command::Events, Query::Events, Answer::Events, Answer::into_page);

#[derive(Clone, Serialize, Deserialize)]
struct Tables {
    balances: Balances,
    index: EventIndex,
    events: BTreeMap<u64, (u64, Bytes)>,
}

/// These tests never restart a server, so the database keeps nothing in its file.
struct Database {
    tables: Tables,
    metadata: BTreeMap<u32, Vec<u8>>,
    epoch: u64,
}

fn database() -> OnDisk<Database> {
    OnDisk::new(|directory: &Path| -> Result<_, DatabaseError> {
        files::write(&directory.join("database"), b"");
        let index = EventIndex::new(Limit::Backpressure(1_000)).with_consumer(MODEL);
        let tables = Tables { balances: Balances::new(), index, events: BTreeMap::new() };
        Ok(Database { tables, metadata: BTreeMap::new(), epoch: 0 })
    })
}

impl OnDiskStateMachine for Database {
    type Command = Command;
    type Reply = bool;
    type Query = Query;
    type Answer = Answer;
    type View = Tables;

    fn apply(&mut self, command: Command) -> Result<bool, DatabaseError> {
        let Tables { balances, index, events } = &mut self.tables;
        match command {
            Command::Events(command) => index.apply(self.epoch, command),
            Command::Pay(payments) if !index.is_full() => {
                for payment in payments {
                    let event = Old::from(New::of(&payment));
                    bank::add(balances, event.changes());
                    events.insert(index.push(self.epoch, 2), (2, encode(&event)?));
                }
            }
            Command::Pay(_) | Command::ForwardEpochs => return Ok(false),
        }
        index.trim(|number| events.remove(&number).map(|(weight, _)| weight).ok_or("an event is missing"))?;
        Ok(true)
    }

    fn set_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    fn view(&self) -> Result<Tables, DatabaseError> {
        Ok(self.tables.clone())
    }

    fn query(tables: &Tables, query: Query) -> Result<Answer, DatabaseError> {
        let index = &tables.index;
        Ok(match query {
            Query::Balances { after, count, padding } => {
                bank::balances_page(&tables.balances, after, count, padding, Some(index.position()))
            }
            Query::Events(query) => {
                Answer::Events(index.query(query, |number| {
                    tables.events.get(&number).cloned().ok_or("an event is missing")
                })?)
            }
        })
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<bool>, DatabaseError> {
        self.metadata.insert(key, metadata.to_vec());
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let bytes = encode(&self.tables)?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&bytes))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.tables = decode(&bytes)?;
        Ok(())
    }
}

#[test]
fn same_consumer_loads_and_follows_an_on_disk_state_across_a_restore() {
    simulate(|| {
        let (old, addresses) = start_single(&database());
        let client = client::<OnDisk<Database>>(&addresses);
        EVENTS.adopt(&old).unwrap();
        pay(&client, 0..100);
        let mut model = Loader::new(10).load(EVENTS, &client, || pay(&client, 100..110)).unwrap();
        catch_up(EVENTS, &client, &mut model).unwrap();
        assert_eq!(model, exact(&client));
        // The restarted consumer registers at its position, which acknowledges the last events.
        catch_up(EVENTS, &client, &mut model).unwrap();
        assert_eq!(old.read(|tables| (tables.events.len(), tables.index.weight())), Ok((0, 0)));

        pay(&client, 110..120);
        back_up(&old);
        pay(&client, 120..130);
        let mut lost = exact(&client);
        let restored = restore(database());
        pay(&restored, 130..150);
        assert!(catch_up(EVENTS, &restored, &mut lost).unwrap_err().is_position_lost());
        catch_up(EVENTS, &restored, &mut model).unwrap();
        assert_eq!(model, exact(&restored));
    });
}
