//! Notes where each variable came from and where it went, which the interpolated document no longer shows.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a reference to a variable found. Of several references, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Lookup {
    Shell,
    File,
    Cluster,
    /// It is set to an empty value.
    Empty,
    /// It is not set, and the file provides for that.
    Defaulted,
    /// It is not set, and has no default.
    Blank,
}

/// One value of the document that refers to variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Usage {
    /// The keys that lead to it. The name in a list item `NAME=VALUE` counts as a key.
    pub path: Vec<String>,
    /// As written.
    pub template: String,
    pub text: String,
    pub references: BTreeMap<String, Lookup>,
    /// It contains a stored value.
    pub is_sensitive: bool,
}

impl Usage {
    pub fn key(&self) -> &str {
        self.path.last().map_or("", String::as_str)
    }

    /// The service or job that it belongs to.
    pub fn service(&self) -> Option<&str> {
        let [section, name, ..] = &self.path[..] else { return None };
        matches!(section.as_str(), "services" | "jobs").then_some(name)
    }

    /// Whether it is below this key of a service or another definition.
    pub fn is_in(&self, key: &str) -> bool {
        self.path.iter().skip(2).any(|own| own == key)
    }
}

#[derive(Debug, Default)]
pub struct Trace {
    /// The source of each variable that is not from a file.
    pub sources: BTreeMap<String, Lookup>,
    /// The stored variables, and those derived from them.
    pub sensitive: BTreeSet<String>,
    /// Those of them whose value this machine does not have too.
    pub unconfirmed: BTreeSet<String>,
    /// The stored variables that the environment replaces with another value.
    pub shadowed: BTreeSet<String>,
    /// The variables of `.env` that were left out, because the imported ones take its place.
    pub ignored: BTreeSet<String>,
    /// The references of the text that is being interpolated.
    pub pending: BTreeMap<String, Lookup>,
    pub usages: BTreeSet<Usage>,
}

impl Trace {
    pub fn refer(&mut self, name: &str, value: Option<&String>, has_default: bool) {
        let lookup = match value {
            Some(value) if value.is_empty() => Lookup::Empty,
            Some(_) => self.sources.get(name).copied().unwrap_or(Lookup::File),
            None if has_default => Lookup::Defaulted,
            None => Lookup::Blank,
        };

        let noted = self.pending.entry(name.to_owned()).or_insert(lookup);
        *noted = lookup.max(*noted);
    }

    /// Notes that an env file has computed `name` from the pending references, and puts the `earlier` ones back.
    pub fn derive(&mut self, name: &str, earlier: BTreeMap<String, Lookup>) {
        for names in [&mut self.sensitive, &mut self.unconfirmed] {
            if self.pending.keys().any(|source| names.contains(source)) {
                names.insert(name.to_owned());
            }
        }
        self.pending.extend(earlier);
    }

    /// Assigns the pending references to a value.
    pub fn finish(&mut self, path: &[&str], template: &str, text: &str) {
        let references = std::mem::take(&mut self.pending);
        if references.is_empty() {
            return;
        }

        let is_sensitive = references.keys().any(|name| self.sensitive.contains(name));
        let path = path.iter().copied().map(String::from).collect();
        self.usages.insert(Usage { path, template: template.into(), text: text.into(), references, is_sensitive });
    }

    pub fn sensitive_usages(&self) -> impl Iterator<Item = &Usage> {
        self.usages.iter().filter(|usage| usage.is_sensitive)
    }
}
