//! Hands out an Ingress's annotations by name, and accounts for every one that is invalid or that nothing reads.

use crate::restrictions::{self, Restriction, Scope};
use std::collections::BTreeMap;

pub const NGINX: &str = "nginx.ingress.kubernetes.io/";
/// ingress-nginx's prefix before its version 0.9, which charts still write.
const LEGACY: &str = "ingress.kubernetes.io/";
const SKIFF: &str = "ingress.skiff.dev/";

/// A value, or the reason that the text is invalid.
pub type Parsed<T> = Result<T, String>;

/// A protection that cannot be enforced, which closes the Ingress's routes.
#[derive(Debug, Clone, PartialEq)]
pub struct Denial {
    pub scope: Scope,
    pub message: String,
}

pub struct Reader<'a> {
    unread: BTreeMap<&'a str, &'a str>,
    ignored: Vec<String>,
    denial: Option<Denial>,
}

impl<'a> Reader<'a> {
    /// Charts render empty values for features that are turned off, so those count as absent.
    pub fn new(annotations: impl IntoIterator<Item = (&'a str, &'a str)>) -> Reader<'a> {
        let annotations = annotations.into_iter().map(|(key, value)| (key, value.trim()));
        Reader {
            unread: annotations.filter(|(_, value)| !value.is_empty()).collect(),
            ignored: Vec::new(),
            denial: None,
        }
    }

    /// Reads an annotation of ingress-nginx. A different value under the legacy prefix stays unread.
    pub fn get<T>(&mut self, name: &str, parse: impl FnOnce(&str) -> Parsed<T>) -> Option<T> {
        let key = format!("{NGINX}{name}");
        let legacy = format!("{LEGACY}{name}");
        let Some(value) = self.unread.get(key.as_str()) else { return self.key(&legacy, parse) };
        if self.unread.get(legacy.as_str()) == Some(value) {
            self.unread.remove(legacy.as_str());
        }
        self.key(&key, parse)
    }

    /// Reads an annotation by its full key. An invalid protection is a denial, and any other invalid value is ignored.
    pub fn key<T>(&mut self, key: &str, parse: impl FnOnce(&str) -> Parsed<T>) -> Option<T> {
        let value = self.unread.remove(key)?;
        let invalid = |reason: String| match restrictions::scope(key, value) {
            Some(_) => self.deny(key, &reason),
            None => self.ignore(key, &reason),
        };
        parse(value).map_err(invalid).ok()
    }

    /// Ignores an annotation of ingress-nginx although its name suggests a protection.
    pub fn skip(&mut self, name: &str, reason: &str) {
        if self.get(name, |_| Ok(())).is_some() {
            self.ignore(&format!("{NGINX}{name}"), reason);
        }
    }

    pub fn ignore(&mut self, key: &str, reason: &str) {
        self.ignored.push(format!("annotation {key} is ignored: {reason}"));
    }

    pub fn deny(&mut self, key: &str, reason: &str) {
        let message =
            format!("annotation {key} cannot be enforced, so requests for this Ingress's paths get 403: {reason}");
        self.denial.get_or_insert(Denial { scope: Scope::Paths, message });
    }

    /// The messages for ignored annotations, and the widest denial.
    pub fn finish(mut self) -> (Vec<String>, Option<Denial>) {
        let unread = std::mem::take(&mut self.unread);
        if let Some(restriction) = Restriction::find(unread.iter().map(|(key, value)| (*key, *value)))
            && (self.denial.is_none() || restriction.scope == Scope::Hosts)
        {
            self.denial = Some(Denial { scope: restriction.scope, message: restriction.to_string() });
        }

        for (key, _) in unread.into_iter().filter(|(key, value)| restrictions::scope(key, value).is_none()) {
            let is_gke = key.starts_with("networking.gke.io/") || key.starts_with("kubernetes.io/ingress.");
            if key.starts_with(SKIFF) {
                self.ignore(key, "Skiff has no such annotation; check its spelling");
            } else if restrictions::is_of_controller(key) || is_gke {
                self.ignore(key, "Skiff does not implement it, or it depends on an annotation that is not set");
            }
        }

        (self.ignored, self.denial)
    }
}

/// The spellings that Go accepts.
pub fn boolean(text: &str) -> Parsed<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("the value must be true or false".into()),
    }
}

pub fn number(text: &str) -> Parsed<u32> {
    text.parse().map_err(|_| "the value must be a whole number".into())
}

/// The index of the value among `words`, in any case.
pub fn one_of(words: &'static [&'static str]) -> impl Fn(&str) -> Parsed<usize> {
    move |text| {
        let index = words.iter().position(|word| word.eq_ignore_ascii_case(text));
        index.ok_or_else(|| format!("Skiff supports only {}", words.join(", ")))
    }
}

/// The name of a header, a cookie or a method (RFC 9110, section 5.6.2).
pub fn token(text: &str) -> Parsed<String> {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let is_valid = (1..=256).contains(&text.len()) && text.bytes().all(is_token);
    is_valid.then(|| text.to_owned()).ok_or_else(|| format!("{} is not a valid name", quoted(text)))
}

/// Comma-separated items.
pub fn list<T>(item: impl Fn(&str) -> Parsed<T>) -> impl Fn(&str) -> Parsed<Vec<T>> {
    move |text| text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).map(&item).collect()
}

/// The beginning of a user's text, escaped for a message.
pub fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(60).collect::<String>())
}
