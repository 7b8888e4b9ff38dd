//! Validators for the OpenAPI string formats of CRD schemas (`format` on `type: string`).

use regex::Regex;
use skiff_types::meta;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

/// A validated format. Unknown formats are ignored.
///
/// Source: Kubernetes API reference, `JSONSchemaProps.format`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Byte,
    Cidr,
    CreditCard,
    Date,
    DateTime,
    Duration,
    Email,
    HexColor,
    Hostname,
    Ipv4,
    Ipv6,
    Isbn,
    Isbn10,
    Isbn13,
    Mac,
    ObjectId,
    RgbColor,
    Ssn,
    Uri,
    /// The UUID version, or 0 for any.
    Uuid(u8),
}

impl Format {
    pub fn named(name: &str) -> Option<Format> {
        Some(match name {
            "byte" => Format::Byte,
            "cidr" => Format::Cidr,
            "creditcard" => Format::CreditCard,
            "date" => Format::Date,
            "date-time" | "datetime" => Format::DateTime,
            "duration" => Format::Duration,
            "email" => Format::Email,
            "hexcolor" => Format::HexColor,
            "hostname" => Format::Hostname,
            "ipv4" => Format::Ipv4,
            "ipv6" => Format::Ipv6,
            "isbn" => Format::Isbn,
            "isbn10" => Format::Isbn10,
            "isbn13" => Format::Isbn13,
            "mac" => Format::Mac,
            "bsonobjectid" => Format::ObjectId,
            "rgbcolor" => Format::RgbColor,
            "ssn" => Format::Ssn,
            "uri" => Format::Uri,
            "uuid" => Format::Uuid(0),
            "uuid3" => Format::Uuid(3),
            "uuid4" => Format::Uuid(4),
            "uuid5" => Format::Uuid(5),
            _ => return None,
        })
    }

    /// The name used in error messages.
    pub fn name(self) -> &'static str {
        match self {
            Format::Byte => "byte",
            Format::Cidr => "cidr",
            Format::CreditCard => "creditcard",
            Format::Date => "date",
            Format::DateTime => "date-time",
            Format::Duration => "duration",
            Format::Email => "email",
            Format::HexColor => "hexcolor",
            Format::Hostname => "hostname",
            Format::Ipv4 => "ipv4",
            Format::Ipv6 => "ipv6",
            Format::Isbn => "isbn",
            Format::Isbn10 => "isbn10",
            Format::Isbn13 => "isbn13",
            Format::Mac => "mac",
            Format::ObjectId => "bsonobjectid",
            Format::RgbColor => "rgbcolor",
            Format::Ssn => "ssn",
            Format::Uri => "uri",
            Format::Uuid(3) => "uuid3",
            Format::Uuid(4) => "uuid4",
            Format::Uuid(5) => "uuid5",
            Format::Uuid(_) => "uuid",
        }
    }

    pub fn is_valid(self, text: &str) -> bool {
        match self {
            Format::Byte => skiff_types::base64::decode(text).is_some(),
            Format::Cidr => is_cidr(text),
            Format::CreditCard => digits(text).is_some_and(|digits| (12..=19).contains(&digits.len()) && luhn(&digits)),
            Format::Date => text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok(),
            Format::DateTime => meta::parse_time(text).is_some(),
            Format::Duration => is_duration(text),
            Format::Email => is_email(text),
            Format::HexColor => {
                let hex = text.strip_prefix('#').unwrap_or(text);
                matches!(hex.len(), 3 | 6) && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
            }
            Format::Hostname => is_hostname(text),
            Format::Ipv4 => text.parse::<Ipv4Addr>().is_ok(),
            Format::Ipv6 => text.parse::<Ipv6Addr>().is_ok(),
            Format::Isbn => Format::Isbn10.is_valid(text) || Format::Isbn13.is_valid(text),
            Format::Isbn10 => isbn10(text),
            Format::Isbn13 => digits(text).is_some_and(|digits| digits.len() == 13 && checksum_13(&digits)),
            Format::Mac => is_mac(text),
            Format::ObjectId => text.len() == 24 && text.bytes().all(|byte| byte.is_ascii_hexdigit()),
            Format::RgbColor => RGB.is_match(text),
            Format::Ssn => SSN.is_match(text),
            Format::Uri => is_uri(text),
            Format::Uuid(version) => is_uuid(text, version),
        }
    }
}

static RGB: LazyLock<Regex> = LazyLock::new(|| {
    let part = r"\s*([01]?[0-9]?[0-9]|2[0-4][0-9]|25[0-5])\s*";
    regex(&format!(r"^rgb\({part},{part},{part}\)$"))
});
static SSN: LazyLock<Regex> = LazyLock::new(|| regex(r"^[0-9]{3}[- ]?[0-9]{2}[- ]?[0-9]{4}$"));

fn regex(text: &str) -> Regex {
    Regex::new(text).expect("the built-in pattern is valid")
}

/// The digits of a number, ignoring spaces and hyphens. `None` if it contains anything else.
fn digits(text: &str) -> Option<Vec<u32>> {
    text.chars().filter(|character| !matches!(character, ' ' | '-')).map(|character| character.to_digit(10)).collect()
}

fn luhn(digits: &[u32]) -> bool {
    let double = |digit: u32| if digit > 4 { digit * 2 - 9 } else { digit * 2 };
    let sum: u32 =
        digits.iter().rev().enumerate().map(|(i, digit)| if i % 2 == 1 { double(*digit) } else { *digit }).sum();
    sum.is_multiple_of(10)
}

fn checksum_13(digits: &[u32]) -> bool {
    let sum: u32 = digits.iter().enumerate().map(|(i, digit)| if i % 2 == 1 { digit * 3 } else { *digit }).sum();
    sum.is_multiple_of(10)
}

fn isbn10(text: &str) -> bool {
    let characters: Vec<char> = text.chars().filter(|character| !matches!(character, ' ' | '-')).collect();
    let value =
        |(i, character): (usize, &char)| if i == 9 && *character == 'X' { Some(10) } else { character.to_digit(10) };
    let values: Option<Vec<u32>> = characters.iter().enumerate().map(value).collect();
    values.is_some_and(|values| {
        values.len() == 10
            && values.iter().zip((1..=10).rev()).map(|(digit, weight)| digit * weight).sum::<u32>() % 11 == 0
    })
}

fn is_cidr(text: &str) -> bool {
    skiff_types::cidr::parse_network(text).is_some() && !text.ends_with("/+0")
}

/// Accepts Go syntax (`1h30m`) and unit names (`3 days`).
fn is_duration(text: &str) -> bool {
    static WORDS: LazyLock<Regex> =
        LazyLock::new(|| regex(r"^[0-9.]+\s*(ns|nano|us|µs|micro|ms|milli|s|sec|m|min|h|hr|hour|d|day|w|week|wk)s?$"));
    static GO: LazyLock<Regex> =
        LazyLock::new(|| regex(r"^[-+]?(0|([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h))+$"));
    GO.is_match(text) || WORDS.is_match(text)
}

fn is_email(text: &str) -> bool {
    let address = text.rsplit_once('<').and_then(|(_, rest)| rest.strip_suffix('>')).unwrap_or(text);
    let Some((local, domain)) = address.rsplit_once('@') else { return false };
    let is_special =
        |character: char| character.is_whitespace() || character.is_control() || "()<>[]:;@\\,\"".contains(character);
    !local.is_empty()
        && !domain.is_empty()
        && !local.contains(is_special)
        && !domain.contains(is_special)
        && !domain.ends_with('.')
}

fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.len() <= 63
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(|character| character.is_alphanumeric() || character == '-')
    };
    text.len() <= 255 && text.strip_suffix('.').unwrap_or(text).split('.').all(is_label)
}

fn is_mac(text: &str) -> bool {
    let has_groups = |separator: char, width: usize| {
        let parts: Vec<&str> = text.split(separator).collect();
        matches!(parts.len() * width, 12 | 16 | 40)
            && parts.iter().all(|part| part.len() == width && part.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    has_groups(':', 2) || has_groups('-', 2) || has_groups('.', 4)
}

/// An absolute URI or an absolute path, as in an HTTP request.
fn is_uri(text: &str) -> bool {
    let is_clean = !text.is_empty() && !text.chars().any(|character| character.is_control() || character == ' ');
    let has_scheme = text.split_once(':').is_some_and(|(scheme, rest)| {
        let is_scheme_char = |character: char| character.is_ascii_alphanumeric() || "+-.".contains(character);
        scheme.starts_with(|character: char| character.is_ascii_alphabetic())
            && scheme.chars().all(is_scheme_char)
            && !rest.is_empty()
    });
    is_clean && (has_scheme || text.starts_with('/'))
}

fn is_uuid(text: &str, version: u8) -> bool {
    let hex: String = text.chars().filter(|character| *character != '-').collect();
    let dashes: Vec<usize> = text.match_indices('-').map(|(index, _)| index).collect();
    let is_well_formed = hex.len() == 32
        && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
        && (dashes.is_empty() || dashes == [8, 13, 18, 23]);
    let digit = |index: usize| hex.as_bytes().get(index).map(u8::to_ascii_lowercase).unwrap_or_default();
    let has_version = digit(12) == b'0' + version;
    let has_variant = version == 3 || b"89ab".contains(&digit(16));

    is_well_formed && (version == 0 || has_version && has_variant)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has a format, valid values and invalid values.
    #[test]
    fn each_format_accepts_only_valid_values() {
        for (name, valid, invalid) in [
            (
                "date-time",
                vec!["2026-01-02T03:04:05Z", "2026-01-02T03:04:05.6+01:00"],
                vec!["yesterday", "2026-01-02", ""],
            ),
            ("date", vec!["2026-01-02"], vec!["2026-13-02", "2026-01-02T03:04:05Z", "2026-1-2"]),
            ("duration", vec!["1h30m", "10s", "1.5h", "0", "3 days", "-1s"], vec!["", "1x", "h", "ten"]),
            ("byte", vec!["YWJj", ""], vec!["%%", "YWJ"]),
            ("ipv4", vec!["1.2.3.4"], vec!["1.2.3", "::1"]),
            ("ipv6", vec!["::1"], vec!["1.2.3.4"]),
            ("cidr", vec!["10.0.0.0/8", "fd00::/64"], vec!["10.0.0.0", "10.0.0.0/33", "x/8"]),
            ("mac", vec!["01:23:45:67:89:ab", "01-23-45-67-89-ab", "0123.4567.89ab"], vec!["01:23", "x"]),
            ("email", vec!["a@example.com", "A <a@example.com>"], vec!["a", "@example.com", "a b@example.com"]),
            ("hostname", vec!["a-b.example.com", "a"], vec!["a_b", "-a", ""]),
            ("uri", vec!["https://example.com/x?y", "/a/b", "urn:a"], vec!["example", "a b:c", ""]),
            ("uuid", vec!["123e4567-e89b-12d3-a456-426614174000"], vec!["123e4567", "x"]),
            ("uuid4", vec!["123e4567-e89b-42d3-a456-426614174000"], vec!["123e4567-e89b-12d3-a456-426614174000"]),
            ("creditcard", vec!["4111 1111 1111 1111"], vec!["4111 1111 1111 1112"]),
            ("isbn", vec!["0-306-40615-2", "978-0-306-40615-7"], vec!["0-306-40615-3"]),
            ("hexcolor", vec!["#fff", "00ff00"], vec!["#ff", "red"]),
            ("rgbcolor", vec!["rgb(0, 255,1)"], vec!["rgb(0,256,1)"]),
            ("ssn", vec!["123-45-6789"], vec!["123"]),
            ("bsonobjectid", vec!["507f1f77bcf86cd799439011"], vec!["507f"]),
        ] {
            let format = Format::named(name).unwrap();
            assert_eq!(format.name(), name);
            valid.iter().for_each(|text| assert!(format.is_valid(text), "{name}: {text:?}"));
            invalid.iter().for_each(|text| assert!(!format.is_valid(text), "{name}: {text:?}"));
        }

        assert_eq!(Format::named("password"), None);
    }
}
