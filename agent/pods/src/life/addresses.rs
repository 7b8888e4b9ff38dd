//! A pod's IP addresses, one per family.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Primary address first. Serialized as one comma-separated string, which all agent versions can read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct PodIps(pub Vec<IpAddr>);

impl PodIps {
    pub fn texts(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }
}

impl From<String> for PodIps {
    fn from(text: String) -> PodIps {
        PodIps(text.split(',').filter_map(|ip| ip.parse().ok()).collect())
    }
}

impl From<PodIps> for String {
    fn from(ips: PodIps) -> String {
        ips.texts().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialization_format_is_stable() {
        let text = r#""10.0.0.1,fd00::1""#;
        let parsed: PodIps = skiff_json::from_str(text).unwrap();
        assert_eq!((parsed.0.len(), skiff_json::to_string(&parsed).unwrap().as_str()), (2, text));
    }
}
