//! Tests which differences between two answers a watch reports as a change.

use std::{
    collections::{BTreeSet, HashMap},
    fmt::Debug,
};

use quorate::Replicated;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::*;

trait Value: Clone + PartialEq + Debug + Serialize + DeserializeOwned + Send + 'static {}

impl<T: Clone + PartialEq + Debug + Serialize + DeserializeOwned + Send + 'static> Value for T {}

/// Each command is decoded into a new value, whose hash maps have a new order.
#[derive(Clone, Serialize, Deserialize)]
struct Register<T>(T);

impl<T: Value> Replicated for Register<T> {
    type Command = T;
    type Reply = ();
    type Query = ();
    type Answer = T;

    fn apply(&mut self, value: T) {
        self.0 = value;
    }

    fn query(&self, (): ()) -> T {
        self.0.clone()
    }
}

/// Checks that a watch ignores another write of `first`, and returns after a write of `second`.
fn check<T: Value>(first: &T, second: &T) {
    simulate(|| {
        let server = server(ADDRESS).start(Register(first.clone())).unwrap();
        let client = client::<Register<T>>(&[ADDRESS]);
        let mut watches = [&**server, &*client].map(|group| group.watch_async((), &group.query(()).unwrap()));
        server.call(first).unwrap();
        for watch in &mut watches {
            assert_eq!(watch.wait(3 * SECOND), Err(CallError::WaitTimedOut));
        }
        server.call(second).unwrap();
        for watch in &mut watches {
            watch.wait(SECOND).unwrap();
        }
    });
}

#[test]
fn watch_ignores_the_order_of_any_set() {
    check::<imbl::HashSet<u8>>(&(0..40).collect(), &(1..41).collect());
}

#[test]
fn watch_sees_the_order_of_any_list() {
    let sets = |numbers: [u8; 2]| -> Box<[BTreeSet<u8>]> { numbers.map(|number| [number].into()).into() };
    check(&sets([1, 2]), &sets([2, 1]));
    check(&imbl::vector![1, 2], &imbl::vector![2, 1]);
}

#[test]
fn watch_treats_nan_as_a_number() {
    let readings =
        |last| -> HashMap<u8, f64> { (0..40).map(|key| (key, f64::NAN)).chain([(40, last)]).collect() };
    check(&readings(f64::NAN), &readings(1.0));
    check(&(readings(1.0), vec![1, 2]), &(readings(1.0), vec![2, 1]));
    check(&vec![f32::NAN, 0.0], &vec![0.0, f32::NAN]);
}

#[test]
fn watch_sees_content_that_eq_ignores() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct User {
        id: u8,
        name: String,
    }
    impl PartialEq for User {
        fn eq(&self, other: &Self) -> bool {
            self.id == other.id
        }
    }
    check(&User { id: 1, name: "Ann".to_owned() }, &User { id: 1, name: "Anne".to_owned() });
}

#[test]
fn watch_tells_sets_from_lists_if_no_two_answers_are_equal() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Unique(imbl::HashSet<u8>, Vec<u8>);
    impl PartialEq for Unique {
        fn eq(&self, other: &Self) -> bool {
            std::ptr::eq(self, other)
        }
    }
    check(&Unique((0..40).collect(), vec![1, 2]), &Unique((0..40).collect(), vec![2, 1]));
}
