//! Interpolation and env files on generated input. `SKIFF_FUZZ_SECONDS` continues with further seeds for that long.

use super::Variables;
use skiff_test_support::Random;
use std::time::Instant;

const SEEDS_MIN: u64 = 5_000;
const VALUES: [(&str, Option<&str>); 4] = [("A", Some("a")), ("_b1", Some("${A}$$ ä")), ("E", Some("")), ("U", None)];
const PIECES: [&str; 25] = [
    "$", "${", "$$", "{", "}", "A", "U", "E", "1", ":", "-", "+", "?", "=", "#", " ", "\t", "\n", "\r", "\"", "'",
    "\\", "ä", "\u{2003}", "export ",
];

/// A valid text, and its value by the specification. `None` if a required variable is missing.
fn expression(random: &mut Random, depth: u32) -> (String, Option<String>) {
    let mut text = String::new();
    let mut expected = Some(String::new());
    for _ in 0..random.below(4) {
        let (part, value) = term(random, depth);
        text += &part;
        expected = expected.zip(value).map(|(before, value)| before + &value);
    }
    (text, expected)
}

fn term(random: &mut Random, depth: u32) -> (String, Option<String>) {
    let (name, value) = random.choose(&VALUES);
    match random.below(if depth == 0 { 4 } else { 7 }) {
        0 => {
            let literal = random.choose(&["x", " ", "ü", ":-", "?", "{\"k\":1}", "$1", "$(date)", "\n"]);
            (literal.into(), Some(literal.into()))
        }
        1 => ("$$".into(), Some("$".into())),
        2 => (format!("${name}/"), Some(format!("{}/", value.unwrap_or_default()))),
        3 => (format!("${{{name}}}"), Some(value.unwrap_or_default().into())),
        _ => {
            let operator = random.choose(&["-", ":-", "+", ":+", "?", ":?"]);
            let (operand, alternative) = expression(random, depth - 1);
            let expected = match (operator, value) {
                ("-" | ":-", None) | (":-", Some("")) => alternative,
                ("?" | ":?", None) | (":?", Some("")) => None,
                ("+" | ":+", None) | (":+", Some("")) => Some(String::new()),
                ("+" | ":+", _) => alternative,
                _ => value.map(String::from),
            };
            (format!("${{{name}{operator}{operand}}}"), expected)
        }
    }
}

fn check(variables: &Variables, seed: u64) {
    let mut random = Random::new(seed);
    let (text, expected) = expression(&mut random, 3);
    assert_eq!(variables.interpolate(&text).ok(), expected, "seed {seed}: {text:?}");

    // Any text is returned or rejected, and survives escaping.
    let noise: String = (0..random.below(24)).map(|_| random.choose(&PIECES)).collect();
    let interpolated = variables.interpolate(&noise).ok();
    assert!(noise.contains('$') || interpolated.as_ref() == Some(&noise), "seed {seed}: {noise:?}");
    assert_eq!(variables.interpolate(&noise.replace('$', "$$")).unwrap(), noise, "seed {seed}");

    for file in [noise.clone(), format!("X={noise}")] {
        if let Err(error) = variables.parse(&file, random.one_in(4)) {
            assert!(error.to_string().starts_with("line "), "seed {seed}: {error:#}");
        }
    }
    let quoted = noise.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$").replace('\r', "\\r");
    let parsed = variables.parse(&format!("X=\"{quoted}\" # note\nY=$X"), false).unwrap();
    assert_eq!(parsed, [("X".into(), noise.clone()), ("Y".into(), noise)], "seed {seed}");
}

#[test]
fn generated_text_interpolates_as_specified() {
    let values = VALUES.iter().filter_map(|(name, value)| Some((name.to_string(), (*value)?.to_owned()))).collect();
    let variables = Variables { values, ..Variables::default() };
    let seconds = std::env::var("SKIFF_FUZZ_SECONDS").map_or(0, |text| text.parse().unwrap());

    let begun = Instant::now();
    let mut seed = 0;
    while seed < SEEDS_MIN || begun.elapsed().as_secs() < seconds {
        check(&variables.clone(), seed);
        seed += 1;
    }
    println!("{seed} seeds");
}
