//! Commands and states of typed state machines.

use std::collections::BTreeMap;

use quorate::{
    Replicated,
    consensus::EntryId,
    node::StateMachine,
    state::{self, Typed},
};
use serde::{Deserialize, Serialize};

use crate::files;

/// Golden files, oldest first.
const FILES: [&str; 1] = ["typed-2"];

/// Covers every kind of enum variant in serde's data model.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Command {
    Clear,
    Remove(u64),
    Put(u64, String),
    Set { number: i32, ratio: f64, tags: Vec<(char, bool)>, note: Option<Box<[u8]>> },
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Names(BTreeMap<u64, String>);

impl Replicated for Names {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _command: Command) {}

    fn query(&self, (): ()) {}
}

fn commands() -> Vec<(&'static str, Command)> {
    let (tags, note) = (vec![('a', true), ('ß', false)], Some([7, 200].into()));
    vec![
        ("unit", Command::Clear),
        ("newtype", Command::Remove(7)),
        ("tuple", Command::Put(300, "three hundred".into())),
        ("struct", Command::Set { number: -3, ratio: 0.5, tags, note }),
    ]
}

fn names() -> Names {
    Names([(1, "one".to_owned()), (300, String::new())].into())
}

#[test]
fn values_of_every_version_decode_unchanged() {
    check_values();
    let commands = commands();
    for file in FILES {
        let lines = files::read(file);
        assert!(lines.len() > 4, "{file}");
        for (name, bytes) in lines {
            if let Some((_, command)) = commands.iter().find(|(known, _)| *known == name) {
                assert_eq!(state::decode::<Command>(&bytes).as_ref(), Ok(command), "{file}: {name}");
            } else {
                let mut restored = Typed::<Names>::default();
                restored.restore(EntryId::ZERO, &mut &bytes[..]).unwrap();
                assert_eq!(*restored.state(), names(), "{file}: {name}");
            }
        }
    }
}

/// Checks that the current encoding matches the latest golden file.
fn check_values() {
    let encode = |(name, command)| (name, state::encode(&command).unwrap().to_vec());
    let mut today: Vec<_> = commands().into_iter().map(encode).collect();
    let mut state = Vec::new();
    Typed::new(names()).snapshot()(&mut state).unwrap();
    today.push(("state", state));
    files::expect_today(FILES[FILES.len() - 1], &today);
}
