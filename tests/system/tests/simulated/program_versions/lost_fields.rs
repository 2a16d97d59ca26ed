//! Tests loading a state with a field that the state machine no longer has.

use quorate::{
    Replicated,
    consensus::MemStorage,
    node::Node,
    state::{Typed, encode},
    transport::MemNetwork,
};
use serde::{Deserialize, Serialize};

use super::builder;
use crate::support::{nodes::*, *};

/// Declares a state machine that adds each command to its field, and lists these fields as removed.
macro_rules! account {
    ($name:ident, $field:ident $(, $removed:literal)?) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        struct $name {
            $field: Option<u64>,
        }

        impl Replicated for $name {
            type Command = u64;
            type Reply = ();
            type Query = ();
            type Answer = Option<u64>;
            const REMOVED_FIELDS: &[&str] = &[$($removed)?];

            fn apply(&mut self, amount: u64) {
                *self.$field.get_or_insert(0) += amount;
            }

            fn query(&self, (): ()) -> Option<u64> {
                self.$field
            }
        }
    };
}

account!(Old, balance);
account!(Renamed, cents);
account!(Removed, cents, ".balance");

const ADVICE: &str = "add \".balance\" to `Replicated::REMOVED_FIELDS`";

#[test]
fn server_stops_at_a_lost_field_and_the_right_build_finds_all_data() {
    simulate(|| {
        let [address] = addresses();
        let old = builder(&address).start(Old::default()).unwrap();
        old.call(450).unwrap();
        old.group("savings").start(Old::default()).unwrap().call(7).unwrap();
        old.admin().compact().unwrap();
        old.stop().unwrap();

        assert_contains(&server(&address).start(Renamed::default()).unwrap_err().to_string(), ADVICE);
        let old = server(&address).start(Old::default()).unwrap();
        assert_contains(&old.group("savings").start(Renamed::default()).unwrap_err().to_string(), ADVICE);
        assert_eq!(old.query(()), Ok(Some(450)));
        old.stop().unwrap();

        let removed = server(&address).start(Removed::default()).unwrap();
        assert_eq!(removed.query(()), Ok(None));
        assert_eq!(removed.group("savings").start(Old::default()).unwrap().query(()), Ok(Some(7)));
    });
}

#[test]
fn server_stops_at_a_lost_field_of_the_initial_state() {
    simulate(|| {
        let [address] = addresses();
        drop(server(&address).start(Old { balance: Some(450) }).unwrap());
        assert_contains(&server(&address).start(Renamed::default()).unwrap().wait(), ADVICE);
        assert_eq!(server(&address).start(Old::default()).unwrap().query(()), Ok(Some(450)));
    });
}

#[test]
fn follower_stops_at_a_lost_field_of_the_leaders_snapshot() {
    simulate(|| {
        let [first, second] = addresses();
        drop(builder(&first).start(Old::default()).unwrap());
        let old = builder(&first).join(&second).start(Old::default()).unwrap();
        old.call(450).unwrap();
        old.admin().compact().unwrap();
        let reason = match server(&second).join(&first).learner().start(Renamed::default()) {
            Ok(joined) => joined.wait().to_string(),
            Err(error) => error.to_string(),
        };
        assert_contains(&reason, ADVICE);
        let joined = server(&second).join(&first).learner().start(Old::default()).unwrap();
        assert_eq!(joined.read(|state| state.balance), Ok(Some(450)));
    });
}

#[test]
fn node_does_not_start_with_a_lost_field() {
    fn start<R: Replicated + Default>(storage: &MemStorage) -> Result<Node<Typed<R>>, String> {
        let builder = Node::builder(N1).configure(|config| config.node.compact_after_bytes = 1);
        let transport = MemNetwork::new().transport(N1);
        builder.start(Typed::default(), storage.clone(), transport).map_err(|error| error.to_string())
    }
    simulate(|| {
        let storage = MemStorage::with_voters([N1]);
        let old = start::<Old>(&storage).unwrap();
        outcome(old.handle().propose(encode(&450_u64).unwrap())).into_result().unwrap();
        sleep(SECOND);
        drop(old);
        assert_contains(&start::<Renamed>(&storage).unwrap_err(), ADVICE);
        assert!(start::<Removed>(&storage).is_ok());
    });
}
