//! Encoding tests: the documented format, corrupt input, and I/O errors.

use std::{
    collections::BTreeMap,
    io::{self, Read},
};

use bytes::Bytes;
use proptest::prelude::*;
use serde::{Deserialize, Deserializer, Serialize};

use super::{EncodingError, Replicated, Typed, decode, encode};
use crate::{
    consensus::EntryId,
    node::StateMachine,
    replica::test_support::Host,
    sessions::{Reply, SessionCommand, SessionOptions, SessionResponse},
};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Command {
    Clear,
    Put(u64, Name),
    Set { number: i32, tags: Vec<(char, bool)>, ratio: f64, note: Option<Box<[u8]>> },
}

/// A type that deserializes from a borrowed string, as some third-party types do.
#[derive(Clone, PartialEq, Debug, Serialize)]
struct Name(String);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&str>::deserialize(deserializer).map(|name| Self(name.to_owned()))
    }
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Names {
    names: BTreeMap<u64, Name>,
    last: Option<String>,
}

impl Replicated for Names {
    type Command = Command;
    /// The previous value.
    type Reply = Result<Option<Name>, String>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> Self::Reply {
        match command {
            Command::Clear => self.names.clear(),
            Command::Put(key, name) => {
                self.last = Some(name.0.clone());
                return Ok(self.names.insert(key, name));
            }
            Command::Set { .. } => return Err("not yet".into()),
        }
        Ok(None)
    }

    fn query(&self, (): ()) {}
}

fn put(key: u64, name: &str) -> Command {
    Command::Put(key, Name(name.into()))
}

fn names() -> Names {
    let mut names = Names::default();
    names.apply(put(1, "one")).unwrap();
    names.apply(put(300, "")).unwrap();
    names
}

fn snapshot<S: StateMachine>(state_machine: &S) -> Vec<u8> {
    let mut bytes = Vec::new();
    state_machine.snapshot()(&mut bytes).unwrap();
    bytes
}

/// Existing logs and snapshots contain these bytes, so any change here would make them unreadable.
#[test]
fn command_and_state_encoding_is_stable() {
    let set = Command::Set {
        number: -3,
        tags: vec![('a', true), ('ß', false)],
        ratio: 0.5,
        note: Some([7, 200].into()),
    };
    let set_bytes = b"\x02\xa1\x63Set\xa4\x66number\x22\x64tags\x82\x82\x61a\xf5\x82\x62\xc3\x9f\xf4\
        \x65ratio\xfb\x3f\xe0\0\0\0\0\0\0\x64note\xd8\x40\x42\x07\xc8";
    let pinned: [(Command, &[u8]); 3] = [
        (Command::Clear, b"\x02\x65Clear"),
        (put(300, "ab"), b"\x02\xa1\x63Put\x82\x19\x01\x2c\x62ab"),
        (set, set_bytes),
    ];
    for (command, bytes) in pinned {
        assert_eq!(encode(&command), Ok(Bytes::from_static(bytes)), "{command:?}");
        assert_eq!(decode(bytes), Ok(command));
    }
    assert_eq!(encode(&Some(None::<u8>)).unwrap(), &b"\x02\xdaSome\xf6"[..]);
    let state = *b"\x02\xa2\x65names\xa2\x01\x63one\x19\x01\x2c\x60\x64last\x60";
    assert_eq!(snapshot(&Typed::new(names())), state);
    let mut restored = Typed::<Names>::default();
    restored.restore(EntryId::ZERO, &mut &state[..]).unwrap();
    assert_eq!(*restored.state(), names());
}

#[test]
fn encoded_command_has_no_spare_capacity() {
    let tags = vec![('a', true); 100];
    let command = encode(&Command::Set { number: 0, tags, ratio: 0.0, note: None }).unwrap();
    let length = command.len();
    assert_eq!(command.try_into_mut().unwrap().capacity(), length);
}

#[test]
fn truncated_overlong_or_unknown_format_bytes_are_an_error() {
    let (command, state) = (encode(&put(300, "ab")).unwrap(), snapshot(&Typed::new(names())));
    let restore = |bytes: &[u8]| Typed::<Names>::default().restore(EntryId::ZERO, &mut &*bytes);
    for length in 0..command.len() {
        let cut_short = EncodingError::TypeMismatch("unexpected end of input".into());
        assert_eq!(decode::<Command>(&command[..length]), Err(cut_short), "{length} bytes");
    }
    for length in 0..state.len() {
        assert!(restore(&state[..length]).is_err(), "{length} bytes");
    }
    assert_eq!(decode::<Command>(&[&command[..], &[0]].concat()), Err(EncodingError::TrailingBytes));
    let error = restore(&[&state[..], &[0]].concat()).unwrap_err().to_string();
    assert!(error.contains("trailing bytes after the value"), "{error}");
    assert_eq!(decode::<Command>(&[1, 0]), Err(EncodingError::UnknownFormat(1)));
    assert!(restore(&[&[1], &state[1..]].concat()).is_err());
    let error = decode::<Command>(b"\x02\x63Get").unwrap_err().to_string();
    assert!(error.contains("unknown variant, expected `"), "{error}");
}

/// An output that always fails, like a full or broken disk.
struct Failing<'a>(&'a [u8], io::ErrorKind);

impl io::Write for Failing<'_> {
    fn write(&mut self, _bytes: &[u8]) -> io::Result<usize> {
        Err(self.1.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Failing<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() { Err(self.1.into()) } else { self.0.read(buffer) }
    }
}

#[test]
fn snapshot_and_restore_propagate_io_errors() {
    let mut large = names();
    large.apply(put(2, &"x".repeat(1_000_000))).unwrap();
    for names in [names(), large] {
        let written = Typed::new(names).snapshot()(&mut Failing(&[], io::ErrorKind::StorageFull));
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
    let state = snapshot(&Typed::new(names()));
    let mut broken = Failing(&state[..5], io::ErrorKind::TimedOut);
    let error = Typed::<Names>::default().restore(EntryId::ZERO, &mut broken).unwrap_err().to_string();
    assert!(error.contains("timed out"), "{error}");
}

#[test]
fn sessions_keep_replies_and_report_unknown_commands() {
    use crate::node::{Extension as _, Options};

    let host = Host::new();
    let mut machine = host.start(1, Names::default()).0;
    let open = SessionCommand::Open { nonce: 0, options: SessionOptions::default() }.encode();
    let Ok(Some(SessionResponse::Opened(session))) = machine.apply_next(open.clone()) else { panic!() };
    let apply = |sequence, command| {
        SessionCommand::Apply { session, sequence, first_outstanding: 1, is_ordered: true, command }.encode()
    };
    let replied = |before: Option<Name>| {
        Some(SessionResponse::Applied(Reply::User(encode(&Ok::<_, String>(before)).unwrap())))
    };
    let (first, second) = (apply(1, encode(&put(1, "a")).unwrap()), apply(2, encode(&put(1, "b")).unwrap()));
    assert_eq!(machine.apply_next(first).unwrap(), replied(None));
    let before = replied(Some(Name("a".into())));
    assert_eq!(machine.apply_next(second.clone()).unwrap(), before);

    let mut restored = host.start(2, Names::default()).0;
    let check = restored.setup(&Options::default(), &crate::logging::discard()).unwrap().checks.unwrap().new;
    for newer in [apply(3, Bytes::from_static(b"\x02\x63Get")), SessionCommand::Plain("?".into()).encode()] {
        restored.restore(EntryId::new(1, 3), &mut &machine.snapshot_bytes()[..]).unwrap();
        assert_eq!(restored.apply_next(second.clone()).unwrap(), before, "the retry is deduplicated");
        assert_eq!(restored.view::<Names>(), machine.view());
        assert!(check(&newer).is_err());
        assert_eq!(restored.apply_next(newer).unwrap(), None);
        assert_eq!(restored.failure().unwrap().cause, crate::node::FailureCause::UnknownCommand);
    }
    assert!(check(&open).is_ok() && check(&second).is_ok());
}

proptest! {
    #[test]
    fn arbitrary_bytes_decode_consistently_as_command_and_as_state(tail in prop::collection::vec(any::<u8>(), 0..80)) {
        let bytes = Bytes::from([&[2][..], &tail].concat());
        let known = Typed::<Names>::check(&bytes).is_ok();
        let applied = Typed::<Names>::default().apply(EntryId::ZERO, &bytes);
        prop_assert_eq!(applied.is_ok(), known);
        let mut restored = Typed::<Names>::default();
        let streamed = restored.restore(EntryId::ZERO, &mut &bytes[..]).is_ok().then(|| restored.state().clone());
        prop_assert_eq!(streamed, decode(&bytes).ok(), "streaming and in-memory decoding agree");
    }
}
