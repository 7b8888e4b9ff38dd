//! Summaries of ConfigMaps, Secrets and Events. They can be numerous and large, so only a few fields are cached.

use crate::data_keys::DataKeys;
use crate::identity::Identity;
use crate::metadata::{Labels, Metadata, time};
use crate::row::{Row, RowContext};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use skiff_types::meta::parse_time;
use skiff_types::read::Decode;
use std::sync::Arc;

/// A ConfigMap, reduced to its keys and its CA certificate, as in each namespace's `kube-root-ca.crt`.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigMap {
    pub identity: Arc<Identity>,
    /// The interned value of `ca.crt`.
    pub ca: Option<Arc<str>>,
    pub keys: DataKeys,
}

/// A Secret, reduced to what the control plane needs to manage it.
#[derive(Clone, Debug, PartialEq)]
pub struct Secret {
    pub identity: Arc<Identity>,
    pub purpose: Purpose,
    pub keys: DataKeys,
}

impl Secret {
    /// The type of a Secret whose `token` holds ACME key authorizations.
    pub const CHALLENGES: &str = "skiff.dev/acme-challenges";
}

/// A Secret's purpose, derived from its type.
#[derive(Clone, Debug, PartialEq)]
pub enum Purpose {
    /// A join token (`bootstrap.kubernetes.io/token`).
    Join { expires: Option<Timestamp> },
    /// The token of a ServiceAccount (`kubernetes.io/service-account-token`).
    Account(Box<Credential>),
    /// It appears to hold a certificate and key, regardless of its type.
    Certificate,
    /// The ACME key authorizations that nodes serve, one per line ([`Secret::CHALLENGES`]).
    Challenges(Box<str>),
    /// Not used by the control plane.
    Other,
}

/// The fields of a ServiceAccount token Secret. Missing ones are empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Credential {
    pub account: String,
    pub account_uid: String,
    pub namespace: String,
    pub ca: String,
    pub has_token: bool,
}

/// An event, reduced to its age.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    pub identity: Arc<Identity>,
    /// Its last occurrence, or else its creation time.
    pub last: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConfigMapJson {
    metadata: Metadata,
    data: Data<String>,
    #[serde(rename = "binaryData")]
    binary_data: Data<IgnoredAny>,
}

impl Decode for ConfigMapJson {}

/// The data entries that are decoded, and the hashes of all keys.
#[derive(Default)]
struct Data<T> {
    ca: Option<T>,
    namespace: Option<T>,
    token: Option<T>,
    expiration: Option<T>,
    certificate: Option<T>,
    key: Option<T>,
    hashes: Vec<u32>,
}

impl<'de, T: Default + Deserialize<'de>> Deserialize<'de> for Data<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Data::default())
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Data<T> {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            self.hashes.push(DataKeys::hash(&key));

            match key.as_str() {
                "ca.crt" => self.ca = map.next_value()?,
                "namespace" => self.namespace = map.next_value()?,
                "token" => self.token = map.next_value()?,
                "expiration" => self.expiration = map.next_value()?,
                "tls.crt" => self.certificate = map.next_value()?,
                "tls.key" => self.key = map.next_value()?,
                _ => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(self)
    }
}

impl Row for ConfigMap {
    type Json = ConfigMapJson;

    fn metadata(json: &mut ConfigMapJson) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(json: ConfigMapJson, _: Metadata, RowContext { identity, shared, .. }: RowContext<'_>) -> ConfigMap {
        let keys = DataKeys::of([json.data.hashes, json.binary_data.hashes].concat());
        ConfigMap { identity, keys, ca: json.data.ca.map(|ca| shared.strings.intern(ca)) }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SecretJson {
    metadata: Metadata,
    #[serde(rename = "type")]
    kind: String,
    data: Data<ByteString>,
}

impl Decode for SecretJson {}

impl Row for Secret {
    type Json = SecretJson;

    fn metadata(json: &mut SecretJson) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(json: SecretJson, metadata: Metadata, RowContext { identity, .. }: RowContext<'_>) -> Secret {
        let text =
            |entry: Option<ByteString>| entry.and_then(|bytes| String::from_utf8(bytes.0).ok()).unwrap_or_default();
        let annotation = |labels: &Labels, name: &str| labels.get(name).cloned().unwrap_or_default();
        let is_key_pair =
            text(json.data.certificate).contains("CERTIFICATE-----") && text(json.data.key).contains("KEY-----");

        let purpose = match json.kind.as_str() {
            "bootstrap.kubernetes.io/token" => Purpose::Join { expires: parse_time(&text(json.data.expiration)) },
            "kubernetes.io/service-account-token" => Purpose::Account(Box::new(Credential {
                account: annotation(&metadata.annotations, "kubernetes.io/service-account.name"),
                account_uid: annotation(&metadata.annotations, "kubernetes.io/service-account.uid"),
                namespace: text(json.data.namespace),
                ca: text(json.data.ca),
                has_token: json.data.token.is_some_and(|token| !token.0.is_empty()),
            })),
            Secret::CHALLENGES => Purpose::Challenges(text(json.data.token).into()),
            _ if is_key_pair => Purpose::Certificate,
            _ => Purpose::Other,
        };
        Secret { identity, purpose, keys: DataKeys::of(json.data.hashes) }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct EventJson {
    metadata: Metadata,
    #[serde(deserialize_with = "time")]
    last_timestamp: Option<Timestamp>,
}

impl Decode for EventJson {}

impl Row for Event {
    type Json = EventJson;

    fn metadata(json: &mut EventJson) -> Metadata {
        std::mem::take(&mut json.metadata)
    }

    fn new(json: EventJson, metadata: Metadata, RowContext { identity, .. }: RowContext<'_>) -> Event {
        Event { identity, last: json.last_timestamp.or(metadata.creation_timestamp) }
    }
}
