//! Resources reserved for the system, in the kubelet's format: `cpu=500m,memory=1Gi`.
//!
//! Source: Kubernetes documentation, "Reserve Compute Resources for System Daemons".

use skiff_types::quantity::{Format, Quantity, QuantityError};
use std::fmt;
use std::str::FromStr;

/// A value of `--system-reserved` that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReservation {
    #[error("{0:?} is not RESOURCE=AMOUNT, as in memory=1Gi")]
    Syntax(String),
    #[error("{amount:?} is not a valid amount of {resource}: {cause}")]
    Amount { resource: String, amount: String, cause: QuantityError },
    #[error("{0:?} cannot be reserved; use cpu, memory or ephemeral-storage")]
    UnknownResource(String),
    #[error("{0:?} is negative")]
    Negative(String),
}

/// Reserved resources. The default reserves nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reserved {
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    pub ephemeral_storage_bytes: i64,
}

impl fmt::Display for Reserved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Reserved { cpu_millis, memory_bytes, ephemeral_storage_bytes } = *self;
        let bytes = |bytes: i64| Quantity::from_units(bytes, Format::Binary).to_string();
        let amounts = [
            (cpu_millis, format!("cpu={cpu_millis}m")),
            (memory_bytes, format!("memory={}", bytes(memory_bytes))),
            (ephemeral_storage_bytes, format!("ephemeral-storage={}", bytes(ephemeral_storage_bytes))),
        ];
        let parts: Vec<String> = amounts.into_iter().filter(|(amount, _)| *amount > 0).map(|(_, text)| text).collect();
        f.write_str(&parts.join(","))
    }
}

impl FromStr for Reserved {
    type Err = InvalidReservation;

    fn from_str(text: &str) -> Result<Reserved, InvalidReservation> {
        let mut reserved = Reserved::default();
        for part in text.split(',').map(str::trim).filter(|_| !text.trim().is_empty()) {
            let (name, amount) = part.split_once('=').ok_or_else(|| InvalidReservation::Syntax(part.into()))?;
            let amount = Quantity::parse(amount).map_err(|cause| InvalidReservation::Amount {
                resource: name.into(),
                amount: amount.into(),
                cause,
            })?;

            let (field, value) = match name {
                "cpu" => (&mut reserved.cpu_millis, amount.milli_value()),
                "memory" => (&mut reserved.memory_bytes, amount.value()),
                "ephemeral-storage" => (&mut reserved.ephemeral_storage_bytes, amount.value()),
                _ => return Err(InvalidReservation::UnknownResource(name.into())),
            };
            if value < 0 {
                return Err(InvalidReservation::Negative(part.into()));
            }
            *field = value;
        }
        Ok(reserved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats() {
        for (text, expected) in [
            ("", Ok("")),
            ("memory=1Gi,cpu=0.5", Ok("cpu=500m,memory=1Gi")),
            ("ephemeral-storage=10Gi", Ok("ephemeral-storage=10Gi")),
            ("memory", Err("is not RESOURCE=AMOUNT")),
            ("disk=1Gi", Err("\"disk\" cannot be reserved")),
            ("cpu=-1", Err("is negative")),
            ("cpu=some", Err("\"some\" is not a valid amount of cpu")),
        ] {
            match (text.parse::<Reserved>(), expected) {
                (Ok(parsed), Ok(expected)) => assert_eq!(parsed.to_string(), expected, "{text}"),
                (Err(error), Err(expected)) => assert!(error.to_string().contains(expected), "{text}: {error}"),
                (parsed, _) => panic!("{text}: {parsed:?}"),
            }
        }
    }
}
