//! Byte-exact tests of the protobuf encoder.

use super::*;

fn encode(section: &str, name: &str, json: &str) -> Result<Vec<u8>, String> {
    let mut writer = Writer::default();
    let value_type = table::of_kind(section, name).ok_or_else(|| format!("no {name}"))?;
    writer.object(value_type, json.as_bytes()).map_err(|error| error.to_string())?;
    assert!(writer.parts.is_empty());
    Ok(writer.out)
}

#[test]
fn output_matches_go() {
    let check = |(section, name): (&str, &str), json: &str, expected: &[u8]| {
        assert_eq!(encode(section, name, json).as_deref(), Ok(expected), "{name} {json}");
    };

    // Fields are ordered by number, and non-pointer fields are written even when empty.
    check(("v1", "EnvVar"), r#"{"value":"b","name":"a"}"#, b"\x0a\x01a\x12\x01b");
    check(("v1", "EnvVar"), "{}", b"\x0a\0\x12\0");
    check(("v1", "SecretKeySelector"), r#"{"key":"k","name":"n"}"#, b"\x0a\x03\x0a\x01n\x12\x01k");
    check(("v1", "SecretKeySelector"), r#"{"optional":false}"#, b"\x0a\x02\x0a\0\x12\0\x18\0");

    // Negative numbers always take ten bytes.
    let minus_one = b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    check(
        ("meta", "DeleteOptions"),
        r#"{"gracePeriodSeconds":-1,"ignoreStoreReadErrorWithClusterBreakingPotential":true}"#,
        &[&minus_one[..], b"\x30\x01"].concat(),
    );

    let port = b"\x0a\0\x12\x06\x08\0\x10\x50\x1a\0\x1a\0\x22\0";
    check(("v1", "HttpGetAction"), r#"{"port":80}"#, port);
}

#[test]
fn scalars_have_their_messages() {
    // Encodes one JSON value as field 1 of a message.
    let check = |value_type: Type, shape: Shape, json: &str, expected: &[u8]| {
        let field = Field { number: 1, name: "f", shape, field_type: value_type, zero: Zero::Value };
        let mut writer = Writer::default();
        let field: &'static Field = Box::leak(Box::new(field));
        let content = Content { writer: &mut writer, number: 1, field, is_entry: false };

        content.deserialize(&mut skiff_json::Deserializer::from_str(json)).unwrap();
        assert_eq!(writer.out, expected, "{value_type:?} {json}");
    };

    let time = Type::Time { micro: false };
    let micro = Type::Time { micro: true };
    check(time, Shape::One, r#""1970-01-01T00:00:09Z""#, b"\x0a\x04\x08\x09\x10\0");
    check(micro, Shape::One, r#""1970-01-01T00:00:09.000001Z""#, b"\x0a\x05\x08\x09\x10\xe8\x07");
    check(time, Shape::One, "null", b"");
    check(Type::Duration, Shape::One, r#""1m0.000000001s""#, b"\x0a\x07\x08\x81\xb0\x9d\xc2\xdf\x01");
    check(Type::Quantity, Shape::One, r#""1Gi""#, b"\x0a\x05\x0a\x031Gi");
    check(Type::IntOrString, Shape::One, "80", b"\x0a\x06\x08\0\x10\x50\x1a\0");
    check(Type::IntOrString, Shape::One, r#""web""#, b"\x0a\x09\x08\x01\x10\0\x1a\x03web");
    check(Type::Raw, Shape::One, r#"{ "a": [1] }"#, b"\x0a\x0e\x0a\x0c{ \"a\": [1] }");
    check(Type::Bytes, Shape::One, r#""eHk=""#, b"\x0a\x02xy");
    check(Type::Double, Shape::One, "2", b"\x09\0\0\0\0\0\0\0\x40");
    check(Type::Strings, Shape::One, r#"["a","b"]"#, b"\x0a\x06\x0a\x01a\x0a\x01b");
    check(Type::Int, Shape::List, "[3,0]", b"\x08\x03\x08\0");
    check(Type::String, Shape::List, "[]", b"");
    check(Type::String, Shape::Map, r#"{"b":"2","a":null}"#, b"\x0a\x05\x0a\x01a\x12\0\x0a\x06\x0a\x01b\x12\x012");
    check(Type::Quantity, Shape::Map, r#"{"cpu":1}"#, b"\x0a\x0a\x0a\x03cpu\x12\x03\x0a\x011");
}

/// A stored value of the wrong type must not break a list.
#[test]
fn wrong_type_is_treated_as_unset() {
    let check = |name: &str, json: &str, expected: &[u8]| {
        assert_eq!(encode("v1", name, json).as_deref(), Ok(expected), "{name} {json}");
    };

    for wrong_value in ["7", "true", "1.5", "18446744073709551615", r#"["a",["b"]]"#, r#"{"a":{"b":1}}"#] {
        check("EnvVar", &format!(r#"{{"name":{wrong_value},"value":"b"}}"#), b"\x0a\0\x12\x01b");
    }

    check("SecretKeySelector", r#"{"key":"k","optional":"odd"}"#, b"\x0a\x02\x0a\0\x12\x01k");
    assert!(encode("v1", "EnvVar", "[]").is_err(), "no object at all");
}
