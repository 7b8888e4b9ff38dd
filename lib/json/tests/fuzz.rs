//! Compares the tree with `serde_json`'s on generated text, damaged text and sequences of edits.
//!
//! `SKIFF_FUZZ_SECONDS` sets the duration, and `SKIFF_FUZZ_SEED` the first seed.

use serde_json::Value as Reference;
use skiff_json::{Value, from_value, parse_lazily, to_value};
use skiff_test_support::Random;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

/// These run however slow the machine is.
const SEEDS_MIN: u64 = 200;
const NUMBERS: &str = "0 -0 -0.0 3.0 1E2 1e+2 1e-400 5e-324 1.7976931348623157e308 9007199254740993 \
    9223372036854775808 -9223372036854775808 -9223372036854775809 18446744073709551615 18446744073709551616";
const PIECES: &str = r#"a b name metadata 1234567 ~ / é 😀 { } ] , : \" \\ \/ \b \n \u0000 \u0061 \ud83d\ude00"#;
const DAMAGE: &[u8] = b"\"\\{}[],:019-+eE.utfnd \n\t\r\x00\x1f\x7f\x80\xc3\xff";

fn word(random: &mut Random, words: &'static str) -> &'static str {
    random.choose(&words.split(' ').collect::<Vec<_>>())
}

fn string(random: &mut Random) -> String {
    let pieces_max = random.choose(&[2, 3, 20]);
    let content: String = (0..random.below(pieces_max)).map(|_| word(random, PIECES)).collect();
    format!("\"{content}\"")
}

fn float(random: &mut Random) -> f64 {
    Some(f64::from_bits(random.next_u64())).filter(|number| number.is_finite()).unwrap_or(0.1)
}

/// Valid compact JSON, with duplicate keys and spellings that no serializer would choose.
fn document(random: &mut Random, depth: u32) -> String {
    // A map with more than 32 members has an index.
    let is_wide = random.one_in(12);
    let len = random.below(if is_wide { 90 } else { 5 });
    let child_depth = if is_wide { 0 } else { depth.saturating_sub(1) };

    match random.below(if depth == 0 { 5 } else { 14 }) {
        0 => word(random, "null true false {} []").into(),
        1 => word(random, NUMBERS).into(),
        2 => (random.next_u64().cast_signed() >> random.below(64)).to_string(),
        3 => format!("{:e}", float(random)),
        4 => string(random),
        5..8 => format!("[{}]", (0..len).map(|_| document(random, child_depth)).collect::<Vec<_>>().join(",")),
        _ => {
            let members: Vec<_> =
                (0..len).map(|_| format!("{}:{}", string(random), document(random, child_depth))).collect();
            format!("{{{}}}", members.join(","))
        }
    }
}

fn damage(random: &mut Random, text: &str) -> Vec<u8> {
    if random.one_in(50) {
        let (open, close) = random.choose(&[("[", "]"), ("{\"a\":", "}")]);
        let depth = 120 + random.index(10);
        return [&open.repeat(depth), text, &close.repeat(depth)].concat().into_bytes();
    }

    let mut bytes = text.as_bytes().to_vec();
    for _ in 0..=random.below(3) {
        let start = random.index(bytes.len() + 1);
        let end = bytes.len().min(start + random.choose(&[0, 0, 1, 1, 6, text.len()]));
        let replacement = match random.below(4) {
            0 => Vec::new(),
            1 => text.bytes().skip(random.index(text.len())).take(8).collect(),
            _ => vec![random.choose(DAMAGE)],
        };
        bytes.splice(start..end, replacement);
    }
    bytes
}

fn assert_same(value: &Value, reference: &Reference) {
    let text = reference.to_string();
    assert_eq!(skiff_json::to_string(value).unwrap(), text);
    assert_eq!(from_value::<Reference>(value.clone()).unwrap(), *reference);

    let converted = to_value(reference).unwrap();
    let hasher = RandomState::new();
    assert_eq!(converted.to_string(), text);
    assert_eq!(converted, *value);
    assert_eq!(hasher.hash_one(&converted), hasher.hash_one(value));

    // Unchanged objects are written as they were spelled.
    assert_eq!(value.to_string().parse::<Reference>().unwrap(), *reference);
}

fn compare_parsers(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let eager = skiff_json::from_slice::<Value>(bytes).ok();
    let lazy = parse_lazily(bytes);
    let Ok(reference) = serde_json::from_slice::<Reference>(bytes) else {
        return assert!(eager.is_none() && lazy.is_none(), "accepted {text}");
    };

    assert_same(&eager.expect(&text), &reference);
    match lazy {
        Some(lazy) => assert_same(&lazy, &reference),
        None => assert!(bytes.iter().any(u8::is_ascii_whitespace), "rejected {text}"),
    }
}

/// A key of the object, or a new one.
fn key(random: &mut Random, members: &serde_json::Map<String, Reference>) -> String {
    members.keys().nth(random.index(members.len() + 2)).cloned().unwrap_or_else(|| string(random))
}

fn pointer(random: &mut Random, reference: &Reference) -> String {
    let (step, child) = match reference {
        _ if random.one_in(3) => return String::new(),
        Reference::Object(members) => {
            let key = key(random, members);
            (key.replace('~', "~0").replace('/', "~1"), &reference[&key])
        }
        Reference::Array(items) => {
            let index = random.index(items.len() + 1);
            (index.to_string(), &reference[index])
        }
        _ => return String::new(),
    };
    format!("/{step}{}", pointer(random, child))
}

fn edit(random: &mut Random, value: &mut Value, reference: &mut Reference) {
    let text = document(random, 1);
    let new_value = parse_lazily(text.as_bytes()).expect(&text);
    let new_reference: Reference = text.parse().unwrap();
    let (Some(map), Some(members)) = (value.as_object_mut(), reference.as_object_mut()) else {
        *value = new_value;
        *reference = new_reference;
        return;
    };

    let key = key(random, members);
    match random.below(6) {
        0 => assert_eq!(map.remove(&key).is_some(), members.swap_remove(&key).is_some()),
        1 => assert_eq!(map.shift_remove(&key).is_some(), members.shift_remove(&key).is_some()),
        2 => assert_same(map.entry(&key).or_insert(new_value), members.entry(&key).or_insert(new_reference)),
        3 => {
            map.retain(|name, _| name.len() != key.len());
            members.retain(|name, _| name.len() != key.len());
        }
        4 => {
            map.sort_by_key(str::to_owned);
            members.sort_keys();
        }
        _ => assert_eq!(map.set(&key, new_value).is_some(), members.insert(key, new_reference).is_some()),
    }
    assert!(members.keys().all(|key| map.contains_key(key)));
}

/// Versions are compared only at the end, so that edits meet objects that are still unparsed.
fn compare_edits(random: &mut Random, text: &str) {
    let mut versions = vec![(parse_lazily(text.as_bytes()).expect(text), text.parse::<Reference>().unwrap())];
    for _ in 0..8 {
        let (mut value, mut reference) = random.pick(&versions).clone();
        let pointer = pointer(random, &reference);
        match (value.pointer_mut(&pointer), reference.pointer_mut(&pointer)) {
            (Some(value), Some(reference)) => edit(random, value, reference),
            (None, None) => continue,
            found => panic!("{pointer}: {found:?}"),
        }
        versions.push((value, reference));
    }

    for (value, reference) in &versions {
        let (other_value, other_reference) = random.pick(&versions);
        assert_eq!(value == other_value, reference == other_reference);
        assert_same(value, reference);
    }
}

fn run(seed: u64) {
    let random = &mut Random::new(seed);
    let text = document(random, 4);

    compare_parsers(text.as_bytes());
    compare_edits(random, &text);
    for _ in 0..10 {
        compare_parsers(&damage(random, &text));
    }
}

#[test]
fn the_tree_agrees_with_serde_json() {
    let setting = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let deadline = Instant::now() + Duration::from_secs(setting("SKIFF_FUZZ_SECONDS").unwrap_or(1));
    let first = setting("SKIFF_FUZZ_SEED").unwrap_or(0);

    let mut seed = first;
    while seed < first + SEEDS_MIN || Instant::now() < deadline {
        assert!(std::panic::catch_unwind(|| run(seed)).is_ok(), "repeat with SKIFF_FUZZ_SEED={seed}");
        seed += 1;
    }
    println!("seeds {first}..{seed} agree");
}

#[test]
fn floats_keep_every_bit() {
    let random = &mut Random::new(1);
    for _ in 0..5000 {
        let number = float(random);
        let text = Value::from(number).to_string();

        assert_eq!(text.parse::<Value>().unwrap().as_f64(), Some(number));
        assert_eq!(parse_lazily(text.as_bytes()).unwrap().as_f64(), Some(number));
    }
}
