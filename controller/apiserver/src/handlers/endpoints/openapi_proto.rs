//! Protobuf encoding of OpenAPI v2, which Go clients request.
//!
//! The messages come from the public `openapi.v2` protocol (OpenAPIv2.proto of the gnostic project), limited to the
//! fields that Skiff's documents use. Untyped values (enums, `x-` members) are sent as JSON text, which is valid
//! YAML.

use skiff_json::{Map, Value};

/// The media types that clients request. Responses and newer clients use the second.
pub const MEDIA_TYPES: [&str; 2] = [
    "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
    "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
];

/// Encodes a version 2 document.
pub fn encode(document: &Value) -> Vec<u8> {
    let mut out = Message::default();
    out.text(1, &document["swagger"]);
    out.message(2, |info| {
        info.text(1, &document["info"]["title"]);
        info.text(2, &document["info"]["version"]);
    });
    out.message(8, |paths| {
        for_each_member(&document["paths"], |name, item| paths.named(2, name, |message| path_item(message, item)))
    });
    out.message(9, |definitions| {
        for_each_member(&document["definitions"], |name, schema| {
            definitions.named(1, name, |message| self::schema(message, schema))
        })
    });
    out.0
}

/// One message as its bytes.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    fn bytes(&mut self, field: u64, bytes: &[u8]) {
        self.number(field << 3 | 2);
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    /// Writes a string field, unless it is empty.
    fn text(&mut self, field: u64, value: &Value) {
        if let Some(text) = value.as_str().filter(|text| !text.is_empty()) {
            self.bytes(field, text.as_bytes());
        }
    }

    fn texts(&mut self, field: u64, value: &Value) {
        for text in value.as_array().into_iter().flatten() {
            self.text(field, text);
        }
    }

    fn flag(&mut self, field: u64, value: &Value) {
        if value == true {
            self.number(field << 3);
            self.number(1);
        }
    }

    fn message(&mut self, field: u64, fill: impl FnOnce(&mut Message)) {
        let mut inner = Message::default();
        fill(&mut inner);
        self.bytes(field, &inner.0);
    }

    /// A member of a map: a message of name and value.
    fn named(&mut self, field: u64, name: &str, fill: impl FnOnce(&mut Message)) {
        self.message(field, |pair| {
            pair.bytes(1, name.as_bytes());
            pair.message(2, fill);
        });
    }

    /// Any value, as YAML.
    fn any(&mut self, field: u64, value: &Value) {
        self.message(field, |wrapper| wrapper.bytes(2, value.to_string().as_bytes()));
    }

    /// The `x-` members.
    fn extensions(&mut self, field: u64, source: &Value) {
        for_each_member(source, |name, value| {
            if name.starts_with("x-") {
                self.message(field, |pair| {
                    pair.bytes(1, name.as_bytes());
                    pair.any(2, value);
                });
            }
        });
    }
}

fn for_each_member(value: &Value, mut visit: impl FnMut(&str, &Value)) {
    for (name, member) in value.as_object().into_iter().flat_map(Map::iter) {
        visit(name, member);
    }
}

fn schema(out: &mut Message, source: &Value) {
    out.text(1, &source["$ref"]);
    out.text(2, &source["format"]);
    out.text(4, &source["description"]);
    out.texts(19, &source["required"]);
    for value in source["enum"].as_array().into_iter().flatten() {
        out.any(20, value);
    }

    if let Some(inner) = source.get("additionalProperties") {
        out.message(21, |item| item.message(1, |message| schema(message, inner)));
    }
    if source["type"].is_string() {
        out.message(22, |item| item.text(1, &source["type"]));
    }
    if let Some(inner) = source.get("items") {
        out.message(23, |items| items.message(1, |message| schema(message, inner)));
    }
    if source["properties"].is_object() {
        out.message(25, |properties| {
            for_each_member(&source["properties"], |name, inner| {
                properties.named(1, name, |message| schema(message, inner))
            })
        });
    }

    out.extensions(31, source);
}

fn path_item(out: &mut Message, item: &Value) {
    for (field, method) in
        [(2, "get"), (3, "put"), (4, "post"), (5, "delete"), (6, "options"), (7, "head"), (8, "patch")]
    {
        if let Some(source) = item.get(method) {
            out.message(field, |message| operation(message, source));
        }
    }
    parameters(out, 9, &item["parameters"]);
}

fn operation(out: &mut Message, source: &Value) {
    out.texts(1, &source["tags"]);
    out.text(5, &source["operationId"]);
    out.texts(6, &source["produces"]);
    out.texts(7, &source["consumes"]);
    parameters(out, 8, &source["parameters"]);
    out.message(9, |responses| {
        for_each_member(&source["responses"], |code, response| {
            responses.named(1, code, |value| {
                value.message(1, |message| {
                    message.text(1, &response["description"]);
                    if let Some(inner) = response.get("schema") {
                        message.message(2, |item| item.message(1, |message| schema(message, inner)));
                    }
                });
            });
        });
    });
    out.extensions(13, source);
}

fn parameters(out: &mut Message, field: u64, list: &Value) {
    for parameter in list.as_array().into_iter().flatten() {
        out.message(field, |item| item.message(1, |message| self::parameter(message, parameter)));
    }
}

fn parameter(out: &mut Message, source: &Value) {
    let write_common_fields = |message: &mut Message| {
        message.flag(1, &source["required"]);
        message.text(2, &source["in"]);
        message.text(3, &source["description"]);
        message.text(4, &source["name"]);
    };

    match source["in"].as_str() {
        Some("body") => out.message(1, |message| {
            message.text(2, &source["name"]);
            message.text(3, &source["in"]);
            message.flag(4, &source["required"]);
            message.message(5, |inner| schema(inner, &source["schema"]));
        }),
        Some("path") => out.message(2, |non_body| {
            non_body.message(4, |message| {
                write_common_fields(message);
                message.text(5, &source["type"]);
            });
        }),
        _ => out.message(2, |non_body| {
            non_body.message(3, |message| {
                write_common_fields(message);
                message.text(6, &source["type"]);
            });
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn small_document_encodes_to_expected_bytes() {
        let document = json!({"swagger": "2.0", "info": {"title": "t", "version": "v"}, "paths": {},
            "definitions": {"X": {"type": "object", "x-a": "b"}}});
        #[rustfmt::skip]
        let expected: &[u8] = &[
            0x0a, 3, b'2', b'.', b'0', // swagger
            0x12, 6, 0x0a, 1, b't', 0x12, 1, b'v', // info
            0x42, 0, // no paths
            0x4a, 33, 0x0a, 31, 0x0a, 1, b'X', 0x12, 26, // definitions, one of them named X
            0xb2, 1, 8, 0x0a, 6, b'o', b'b', b'j', b'e', b'c', b't', // its type
            0xfa, 1, 12, 0x0a, 3, b'x', b'-', b'a', 0x12, 5, 0x12, 3, b'"', b'b', b'"', // x-a: "b"
        ];

        assert_eq!(encode(&document), expected);
    }
}
