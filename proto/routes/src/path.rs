//! Builds and matches the paths of routes.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use skiff_json::Value;
use std::fmt::{self, Display};
use std::str::FromStr;

/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const RESERVED_IN_REST: &AsciiSet = &RESERVED.remove(b'/');

/// The parameters of a path, in their order.
pub trait Parameters: Sized {
    fn to_texts(&self) -> Vec<String>;
    fn from_texts(texts: &[String]) -> Option<Self>;
}

impl Parameters for () {
    fn to_texts(&self) -> Vec<String> {
        Vec::new()
    }

    fn from_texts(texts: &[String]) -> Option<()> {
        texts.is_empty().then_some(())
    }
}

impl Parameters for String {
    fn to_texts(&self) -> Vec<String> {
        vec![self.clone()]
    }

    fn from_texts(texts: &[String]) -> Option<String> {
        let [text] = texts else { return None };
        Some(text.clone())
    }
}

macro_rules! tuple_parameters {
    ($($type:ident $value:ident),+) => {
        impl<$($type: Display + FromStr),+> Parameters for ($($type,)+) {
            fn to_texts(&self) -> Vec<String> {
                let ($($value,)+) = self;
                vec![$($value.to_string()),+]
            }

            fn from_texts(texts: &[String]) -> Option<Self> {
                let [$($value),+] = texts else { return None };
                Some(($($value.parse().ok()?,)+))
            }
        }
    };
}

tuple_parameters!(A first, B second);
tuple_parameters!(A first, B second, C third);
tuple_parameters!(A first, B second, C third, D fourth);

/// The service of a machine that a request is for. A server that runs pods is both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MachineKind {
    #[serde(rename = "servers")]
    Server,
    #[serde(rename = "nodes")]
    Node,
    /// A kind of a newer release.
    #[default]
    #[serde(other, rename = "machines")]
    Unknown,
}

impl MachineKind {
    pub fn noun(self) -> &'static str {
        match self {
            MachineKind::Server => "server",
            MachineKind::Node => "node",
            MachineKind::Unknown => "machine",
        }
    }
}

/// The segment of a path.
impl Display for MachineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}s", self.noun())
    }
}

impl FromStr for MachineKind {
    type Err = ();

    fn from_str(segment: &str) -> Result<MachineKind, ()> {
        [MachineKind::Server, MachineKind::Node].into_iter().find(|kind| kind.to_string() == segment).ok_or(())
    }
}

pub(crate) fn fill(template: &str, parameters: &[String]) -> String {
    let mut parameters = parameters.iter();
    let segments = template.split('/').map(|segment| {
        if !segment.starts_with('{') {
            return segment.to_owned();
        }

        let reserved = if segment.starts_with("{*") { RESERVED_IN_REST } else { RESERVED };
        utf8_percent_encode(parameters.next().map_or("", String::as_str), reserved).to_string()
    });
    segments.collect::<Vec<_>>().join("/")
}

pub(crate) fn captures(template: &str, path: &str) -> Option<Vec<String>> {
    let mut segments = path.splitn(template.split('/').count(), '/');
    let mut parameters = Vec::new();

    for expected in template.split('/') {
        let segment = segments.next()?;
        if expected.starts_with("{*") || (expected.starts_with('{') && !segment.contains('/')) {
            parameters.push(percent_decode_str(segment).decode_utf8_lossy().into_owned());
        } else if expected != segment {
            return None;
        }
    }
    Some(parameters)
}

/// Appends the fields of an object, except those that are null or empty.
pub(crate) fn with_query(path: &str, fields: &Value) -> String {
    let mut target = path.to_owned();
    for (name, value) in fields.as_object().into_iter().flatten() {
        let text = value.as_str().map_or_else(|| value.to_string(), String::from);
        if value.is_null() || text.is_empty() {
            continue;
        }

        let separator = if target.len() == path.len() { '?' } else { '&' };
        target += &format!("{separator}{name}={}", utf8_percent_encode(&text, RESERVED));
    }
    target
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_parameter_stays_in_its_segment() {
        let parameters = ["a/b?c".to_owned(), "try/1 2".to_owned()];
        let path = fill("/x/{name}/{*rest}", &parameters);

        assert_eq!(path, "/x/a%2Fb%3Fc/try/1%202");
        assert_eq!(captures("/x/{name}/{*rest}", &path).unwrap(), parameters);
    }

    #[test]
    fn only_the_whole_path_matches() {
        for (template, path) in [("/x", "/x/"), ("/x", "/xy"), ("/x/y", "/x"), ("/x/{a}", "/x/a/b"), ("/x/{*a}", "/x")]
        {
            assert_eq!(captures(template, path), None, "{template} {path}");
        }
    }

    #[test]
    fn a_query_omits_absent_fields() {
        assert_eq!(with_query("/x", &json!({"a": "", "b": null})), "/x");
        assert_eq!(with_query("/x", &json!({"a": "", "b": 0, "c": "k=v&+", "d": true})), "/x?b=0&c=k%3Dv%26%2B&d=true");
    }
}
