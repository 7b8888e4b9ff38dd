//! A pod's addresses, one of each family.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The preferred one first. In a record they are one text with commas, which agents of every version read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Addresses(pub Vec<IpAddr>);

impl Addresses {
    pub fn texts(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }
}

impl From<String> for Addresses {
    fn from(text: String) -> Addresses {
        Addresses(text.split(',').filter_map(|one| one.parse().ok()).collect())
    }
}

impl From<Addresses> for String {
    fn from(all: Addresses) -> String {
        all.texts().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_form() {
        let text = r#""10.0.0.1,fd00::1""#;
        let read: Addresses = serde_json::from_str(text).unwrap();
        assert_eq!((read.0.len(), serde_json::to_string(&read).unwrap().as_str()), (2, text));
    }
}
