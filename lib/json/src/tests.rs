//! Seeded tests that compare the tree with `serde_json`'s own.

use crate::{Map, Value, from_value, json, parse_lazily, to_value};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};

fn text(rng: &mut StdRng) -> String {
    const PIECES: [&str; 12] = ["a", "b", "longer than a word", "\"", "\\", "\n", "\u{1}", "é", "😀", "{", "]", ",:"];
    (0..rng.random_range(0..4)).map(|_| PIECES[rng.random_range(0..PIECES.len())]).collect()
}

fn sample(rng: &mut StdRng, depth: u32) -> serde_json::Value {
    match rng.random_range(0..if depth == 0 { 6 } else { 10 }) {
        0 => ().into(),
        1 => rng.random::<bool>().into(),
        2 => rng.random::<i64>().into(),
        3 => (f64::from(rng.random::<i16>()) / 8.0).into(),
        4 | 5 => text(rng).into(),
        6 => (0..rng.random_range(0..4)).map(|_| sample(rng, depth - 1)).collect(),
        _ => (0..rng.random_range(0..5)).map(|_| (text(rng), sample(rng, depth - 1))).collect(),
    }
}

#[test]
fn every_way_of_reading_and_writing_agrees() {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..500 {
        let expected = sample(&mut rng, 4);
        let text = expected.to_string();
        let lazy = parse_lazily(text.as_bytes()).expect(&text);
        let eager = text.parse::<Value>().unwrap();

        for value in [&lazy, &eager, &to_value(&expected).unwrap()] {
            assert_eq!(value.to_string(), text);
            assert_eq!(crate::to_string(value).unwrap(), text);
            assert_eq!(format!("{value:#}"), format!("{expected:#}"));
            assert_eq!(from_value::<serde_json::Value>(value.clone()).unwrap(), expected);
        }
        assert_eq!(HashSet::from([lazy, eager]).len(), 1);
    }
}

#[test]
fn damaged_text_is_accepted_only_if_serde_accepts_it() {
    let mut rng = StdRng::seed_from_u64(2);
    let damage = b"\"\\{}[],:0-e.utfn \x01\xff";
    for _ in 0..5000 {
        let mut bytes = sample(&mut rng, 3).to_string().into_bytes();
        let at = rng.random_range(0..bytes.len());
        let byte = damage[rng.random_range(0..damage.len())];
        match rng.random_range(0..4) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, byte),
            2 => drop(bytes.remove(at)),
            _ => bytes[at] = byte,
        }

        let lazy = parse_lazily(&bytes);
        let eager = crate::from_slice::<Value>(&bytes).ok();
        assert!(lazy == eager || lazy.is_none() && bytes.contains(&b' '), "{}", String::from_utf8_lossy(&bytes));
    }

    for (depth, is_read) in [(127, true), (128, false), (100_000, false)] {
        let text = "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!((parse_lazily(text.as_bytes()).is_some(), text.parse::<Value>().is_ok()), (is_read, is_read));
    }
    assert_eq!(parse_lazily(br#"{"a":"\ud800"}"#), None);
}

#[test]
fn a_map_behaves_alike_with_and_without_its_index() {
    let mut rng = StdRng::seed_from_u64(3);
    for keys in [8, 60, 200] {
        let mut map = Map::new();
        let mut expected = serde_json::Map::new();
        for step in 0..1500 {
            let key = rng.random_range(0..keys).to_string();
            let before = (map.clone(), expected.clone());
            match rng.random_range(0..50) {
                0 => {
                    map.retain(|name, _| !name.ends_with(&key));
                    expected.retain(|name, _| !name.ends_with(&key));
                }
                1..10 => assert_eq!(json!(map.remove(&key)), json!(expected.swap_remove(&key))),
                10..20 => assert_eq!(json!(map.shift_remove(&key)), json!(expected.shift_remove(&key))),
                20..30 => {
                    map.entry(&key).or_insert(step.into());
                    expected.entry(&key).or_insert(step.into());
                }
                _ => assert_eq!(json!(map.insert(key.clone(), step.into())), json!(expected.insert(key, step.into()))),
            }
            assert!(map.keys().eq(expected.keys()) && before.0.keys().eq(before.1.keys()));
            assert!(expected.iter().all(|(key, value)| map[key].as_i64() == value.as_i64()));
        }
    }
}

#[test]
fn a_change_leaves_clones_and_other_parts_alone() {
    let text = r#"{"metadata":{"name":"a"},"spec":{"list":[{"x":1},{"y":{"z":2}}]},"status":{"up":true}}"#;
    let old = parse_lazily(text.as_bytes()).unwrap();
    let mut new = old.clone();
    assert!(new.pointer_mut("/status/absent").is_none() && new.is_copy_of(&old));

    new["spec"]["list"][1]["y"]["z"] = json!(3);
    assert_eq!((old.to_string(), new.to_string()), (text.into(), text.replace('2', "3")));
    assert!(new["status"].is_copy_of(&old["status"]) && new["spec"]["list"][0].is_copy_of(&old["spec"]["list"][0]));
    assert!(!new["spec"].is_copy_of(&old["spec"]) && new != old);

    assert_eq!(json!({"a": 1, "b": [null]}), json!({"b": [null], "a": 1}));
}

#[test]
fn pointers_follow_the_rfc() {
    let value = json!({"a/b": {"~": [7, 8]}, "": 1});
    let found = |pointer| value.pointer(pointer).and_then(Value::as_i64);
    assert_eq!((found("/a~1b/~0/1"), found("/"), value.pointer("")), (Some(8), Some(1), Some(&value)));
    assert_eq!(["/a~1b/~0/01", "/a~1b/~0/+1", "/a~1b/~0/2", "a"].map(found), [None; 4]);
}

#[test]
fn derived_types_and_literals_convert_as_with_serde_json() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Unit,
        Newtype(Option<char>),
        Tuple(u8, f32),
        Struct { by_port: BTreeMap<u16, ()> },
    }

    let shapes =
        [Shape::Unit, Shape::Newtype(Some('x')), Shape::Tuple(1, 0.5), Shape::Struct { by_port: [(80, ())].into() }];
    let value = json!({format!("k{}", 1): shapes, "n": -1 + 3, ("p"): [1, [], {"q": null}, "a".len(),],});
    let expected = serde_json::json!({"k1": shapes, "n": 2, "p": [1, [], {"q": null}, 1]});

    assert_eq!(value.to_string(), expected.to_string());
    assert_eq!(from_value::<Vec<Shape>>(value["k1"].clone()).unwrap(), shapes);

    let error = from_value::<u8>(json!("x")).unwrap_err().to_string();
    assert_eq!(error, serde_json::from_value::<u8>("x".into()).unwrap_err().to_string());
}
