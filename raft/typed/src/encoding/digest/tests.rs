//! Tests for which values have equal digests or fingerprints.

use std::collections::{BTreeMap, HashMap, HashSet, LinkedList, VecDeque};

use serde::Serialize;

use super::*;

fn of(value: &impl Serialize) -> u64 {
    Digest::of(value).unwrap().value()
}

#[test]
fn equal_hash_maps_and_sets_are_equal_in_any_order_and_at_any_depth() {
    type Nested = Vec<Option<HashMap<(u8, String), HashMap<u32, HashSet<u32>>>>>;
    let nested = || -> Nested {
        let inner = |count: u32| (0..count).map(|key| (key, (0..key).collect())).collect();
        vec![Some((0..9).map(|key| ((key, key.to_string()), inner(key.into()))).collect())]
    };
    let (one, mut other) = (nested(), nested());
    assert_ne!(format!("{one:?}"), format!("{other:?}"), "each map has its own order");
    assert_eq!(Digest::of(&one), Digest::of(&other));
    other[0].as_mut().unwrap().get_mut(&(8, "8".into())).unwrap().get_mut(&7).unwrap().remove(&3);
    assert_ne!(of(&one), of(&other));
}

#[test]
fn values_that_differ_have_different_digests() {
    #[derive(Serialize)]
    enum Shape {
        Dot,
        Line(u8),
        Box(u8, u8),
        Ring { inner: u8, outer: u8 },
    }
    let map = |pairs: &[(u8, u8)]| of(&pairs.iter().copied().collect::<BTreeMap<_, _>>());
    let digests = [
        [of(&0), of(&1), of(&-1), of(&(1_u128 << 64)), of(&1.0), of(&true), of(&"1"), of(&"")],
        [
            of(&()),
            of(&None::<u8>),
            of(&Some(None::<u8>)),
            of(&Some(0)),
            of(&(1, 2)),
            of(&(2, 1)),
            of(&("a", "")),
            of(&("", "a")),
        ],
        [
            of(&vec![0; 0]),
            of(&vec![0]),
            of(&vec![0, 0]),
            of(&vec![1, 4]),
            of(&vec![2, 3]),
            of(&vec![vec![1], vec![4]]),
            of(&vec![vec![1, 4], vec![]]),
            map(&[]),
        ],
        [
            map(&[(1, 2)]),
            map(&[(2, 1)]),
            map(&[(1, 1), (2, 2)]),
            map(&[(1, 2), (2, 1)]),
            of(&Shape::Dot),
            of(&Shape::Line(1)),
            of(&Shape::Box(1, 2)),
            of(&Shape::Box(2, 1)),
        ],
    ];
    let rings = [(1, 2), (2, 1)].map(|(inner, outer)| of(&Shape::Ring { inner, outer }));
    let all = [digests.as_flattened(), &rings].concat();
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len(), "{all:x?}");
}

#[test]
fn digest_depends_on_list_order_but_not_set_order() {
    fn sees_order<L: FromIterator<String> + Serialize>() -> bool {
        let list = |words: [&str; 3]| of(&Some(words.into_iter().map(str::to_owned).collect::<L>()));
        list(["a", "b", "c"]) != list(["a", "c", "b"])
    }
    assert!(sees_order::<Vec<_>>() && sees_order::<Box<[_]>>());
    assert!(sees_order::<VecDeque<_>>() && sees_order::<LinkedList<_>>());
    assert!(sees_order::<rpds::VectorSync<_>>() && sees_order::<rpds::QueueSync<_>>());
    assert!(!sees_order::<HashSet<_>>() && !sees_order::<rpds::HashTrieSetSync<_>>());
    assert!(!sees_order::<std::collections::BinaryHeap<_>>());
    let lists = || (0..50).map(|key| vec![key, 0]).collect::<HashSet<_>>();
    assert_eq!(of(&lists()), of(&lists()));
}

#[test]
fn sum_of_digests_does_not_depend_on_the_order() {
    let sum = |rows: &[(&str, u8)]| {
        let mut digest = Digest::default();
        rows.iter().for_each(|row| digest += Digest::of(row).unwrap());
        digest
    };
    assert_eq!(sum(&[("a", 1), ("b", 2)]), sum(&[("b", 2), ("a", 1)]));
    assert_ne!(sum(&[("a", 1), ("b", 2)]), sum(&[("a", 2), ("b", 1)]));
}

#[test]
fn new_field_changes_the_layout_but_renaming_or_reordering_keeps_the_value() {
    #[derive(Serialize)]
    struct Old {
        a: u8,
        b: u8,
    }
    #[derive(Serialize)]
    struct Renamed {
        b: u64,
        a: i32,
    }
    #[derive(Serialize)]
    struct New {
        a: u8,
        b: u8,
        c: u8,
    }
    #[derive(Serialize)]
    struct Flat<T> {
        #[serde(flatten)]
        all: T,
    }
    fn layout(value: &impl Serialize) -> u64 {
        Digest::of(value).unwrap().layout()
    }
    let (old, new) = (Old { a: 1, b: 2 }, New { a: 1, b: 2, c: 0 });
    assert_eq!(of(&old), of(&Renamed { b: 2, a: 1 }));
    assert_eq!(layout(&old), layout(&Old { a: 3, b: 4 }));
    assert_ne!(layout(&vec![&old]), layout(&vec![&new]));

    assert_ne!(layout(&Flat { all: old }), layout(&Flat { all: new }));
}

#[test]
fn value_that_is_too_deep_is_rejected() {
    #[derive(Serialize)]
    struct Chain(Vec<Chain>);
    let chain = (0..200).fold(Chain(Vec::new()), |chain, _| Chain(vec![chain]));
    assert_eq!(Digest::of(&chain), Err(EncodingError::TooDeep));
}

/// An untagged enum may be decoded as a variant that differs only in details that a digest ignores.
#[test]
fn fingerprint_sees_what_a_digest_ignores() {
    fn check(one: &impl Serialize, other: &impl Serialize) {
        assert_eq!(of(one), of(other));
        assert_ne!(fingerprint(one).unwrap().0, fingerprint(other).unwrap().0);
    }
    #[derive(Serialize)]
    struct Unit;
    #[derive(Serialize)]
    struct Newtype(u8);
    #[derive(Serialize)]
    struct Pair(u8, u8);
    #[derive(Serialize)]
    struct Point {
        x: u8,
        y: u8,
    }
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Untagged {
        Forward { x: u8, y: u8 },
        Backward { y: u8, x: u8 },
    }
    #[derive(Serialize)]
    enum Old {
        Stop,
        #[serde(rename = "Stop")]
        Halt,
    }
    #[derive(Serialize)]
    enum New {
        Stop,
    }
    check(&1_u8, &1_u16);
    check(&1_u8, &1_i8);
    check(&1_u128, &1_i128);
    check(&1_f32, &1_f64);
    check(&f32::NAN, &-f32::NAN);
    check(&f64::NAN, &-f64::NAN);
    check(&'a', &"a");
    check(&(), &Unit);
    check(&1_u8, &Newtype(1));
    check(&(1_u8, 2_u8), &Pair(1, 2));
    check(&[0; 0], &vec![0; 0]);
    check(&"::1", &std::net::Ipv6Addr::LOCALHOST);
    check(&"1", &format_args!("1"));
    check(&vec![0; 0], &BTreeSet::<u8>::new());
    check(&Point { x: 1, y: 2 }, &Untagged::Forward { x: 1, y: 2 });
    check(&Untagged::Forward { x: 1, y: 2 }, &Untagged::Backward { x: 1, y: 2 });
    check(&Old::Stop, &Old::Halt);
    check(&Old::Stop, &New::Stop);
}

/// Digests must be stable, because servers running different library releases compare them.
#[test]
fn digest_is_stable_across_releases() {
    let value = (1_u8, -2_i64, "three", Some(4.0), BTreeSet::from([5, 6]), BTreeMap::from([('7', true)]));
    assert_eq!(of(&value), 0x3ff0_4531_90d8_abbe);
    assert_eq!(of(&vec![5, 6]), 0xe7d4_14e1_03df_841e);
}
