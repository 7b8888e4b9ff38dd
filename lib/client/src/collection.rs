//! Reads and writes the objects of one resource, decoded as a type.

use crate::api::Api;
use crate::error::{Error, Result, ResultExt as _};
use crate::path::{self, encode, query};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use k8s_openapi::{NamespaceResourceScope, Resource};
use serde::Deserialize;
use skiff_json::{RawValue, Value, json};
use skiff_types::read::Decode;
use std::marker::PhantomData;

const JSON: &str = "application/json";

/// Selects objects of a list or a watch. An empty selector matches all.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Selector {
    pub labels: String,
    pub fields: String,
}

impl Selector {
    pub const ALL: Selector = Selector { labels: String::new(), fields: String::new() };

    pub fn labels(labels: impl Into<String>) -> Selector {
        Selector { labels: labels.into(), fields: String::new() }
    }

    pub fn fields(fields: impl Into<String>) -> Selector {
        Selector { labels: String::new(), fields: fields.into() }
    }

    pub(crate) fn pairs(&self) -> [(&str, &str); 2] {
        [("labelSelector", &self.labels), ("fieldSelector", &self.fields)]
    }
}

/// A partial change. With `metadata.resourceVersion` in it, a merge fails if the object has changed since.
#[derive(Clone, Copy, Debug)]
pub enum Patch<'a> {
    /// RFC 7386.
    Merge(&'a Value),
    /// A merge that matches list items by key.
    Strategic(&'a Value),
    /// RFC 6902.
    Json(&'a Value),
}

impl<'a> Patch<'a> {
    fn body(self) -> (&'static str, &'a Value) {
        match self {
            Patch::Merge(patch) => ("application/merge-patch+json", patch),
            Patch::Strategic(patch) => ("application/strategic-merge-patch+json", patch),
            Patch::Json(patch) => ("application/json-patch+json", patch),
        }
    }
}

impl Api {
    /// The objects of a kind in one namespace, or in all if it is empty.
    pub fn namespaced<K: Resource<Scope = NamespaceResourceScope>>(&self, namespace: &str) -> Collection<K> {
        self.dynamic(K::API_VERSION, K::URL_PATH_SEGMENT, namespace).decoding()
    }

    /// The objects of a cluster-scoped kind, or of a namespaced kind in all namespaces.
    pub fn all<K: Resource>(&self) -> Collection<K> {
        self.dynamic(K::API_VERSION, K::URL_PATH_SEGMENT, "").decoding()
    }

    /// The objects of any resource. An empty namespace stands for all, or for a cluster-scoped resource.
    pub fn dynamic(&self, api_version: &str, plural: &str, namespace: &str) -> Collection<Value> {
        self.collection_at(path::collection(api_version, plural, namespace))
    }

    /// The objects of the resource at `path`, which has no query.
    pub fn collection_at(&self, path: String) -> Collection<Value> {
        let endpoint = Endpoint { api: self.clone(), path, subresource: String::new(), parameters: Vec::new() };
        Collection { endpoint: Box::new(endpoint), kind: PhantomData }
    }
}

/// The objects of one resource, whose responses are decoded as `K`.
#[derive(Clone)]
pub struct Collection<K> {
    pub(crate) endpoint: Box<Endpoint>,
    kind: PhantomData<fn() -> K>,
}

impl<K> Collection<K> {
    /// The same objects as another type, such as a struct with the few fields that a caller reads.
    pub fn decoding<T>(self) -> Collection<T> {
        Collection { endpoint: self.endpoint, kind: PhantomData }
    }

    /// The same objects with all their fields.
    pub fn raw(&self) -> Collection<Value> {
        Collection { endpoint: self.endpoint.clone(), kind: PhantomData }
    }

    /// Addresses a subresource of each named object, such as `status`, `scale` or `log`.
    pub fn subresource(mut self, name: &str) -> Self {
        self.endpoint.subresource = format!("/{name}");
        self
    }

    /// Adds a query parameter to every request, unless its value is empty.
    pub fn with(mut self, parameter: &'static str, value: &str) -> Self {
        self.endpoint.parameters.push((parameter, value.into()));
        self
    }

    pub fn dry_run(self, is_dry_run: bool) -> Self {
        self.with("dryRun", if is_dry_run { "All" } else { "" })
    }

    /// The path and query of an object, for [`Api::stream`] and [`Api::websocket`].
    pub fn path(&self, name: &str, parameters: &[(&str, &str)]) -> String {
        self.endpoint.url(Some(name), parameters)
    }
}

impl<K: Decode> Collection<K> {
    pub async fn get(&self, name: &str) -> Result<K> {
        Ok(K::decode(&self.endpoint.call("GET", Some(name), &[], None).await?)?)
    }

    /// Returns `None` if the object does not exist.
    pub async fn get_opt(&self, name: &str) -> Result<Option<K>> {
        self.get(name).await.if_found()
    }

    pub async fn list(&self, selector: &Selector) -> Result<Vec<K>> {
        let body = self.endpoint.call("GET", None, &selector.pairs(), None).await?;

        let mut objects = Vec::new();
        for item in List::parse(&body)?.items {
            objects.push(K::decode(item.get().as_bytes())?);
        }
        Ok(objects)
    }

    pub async fn create(&self, object: &Value) -> Result<K> {
        Ok(K::decode(&self.endpoint.call("POST", None, &[], Some((JSON, object))).await?)?)
    }

    /// Posts to the subresource of an object, such as a pod's `eviction`.
    pub async fn create_for(&self, name: &str, body: &Value) -> Result<K> {
        Ok(K::decode(&self.endpoint.call("POST", Some(name), &[], Some((JSON, body))).await?)?)
    }

    pub async fn replace(&self, name: &str, object: &Value) -> Result<K> {
        Ok(K::decode(&self.endpoint.call("PUT", Some(name), &[], Some((JSON, object))).await?)?)
    }

    pub async fn patch(&self, name: &str, patch: Patch<'_>) -> Result<K> {
        Ok(K::decode(&self.endpoint.call("PATCH", Some(name), &[], Some(patch.body())).await?)?)
    }

    /// Server-side apply, which takes conflicting fields from their managers.
    pub async fn apply(&self, name: &str, manager: &str, object: &Value) -> Result<K> {
        let parameters = [("fieldManager", manager), ("force", "true")];
        let body = Some(("application/apply-patch+yaml", object));
        Ok(K::decode(&self.endpoint.call("PATCH", Some(name), &parameters, body).await?)?)
    }

    /// Starts the deletion of an object.
    pub async fn delete(&self, name: &str) -> Result<()> {
        self.delete_with(name, &json!({})).await
    }

    /// Like [`Collection::delete`], with DeleteOptions.
    pub async fn delete_with(&self, name: &str, options: &Value) -> Result<()> {
        self.endpoint.call("DELETE", Some(name), &[], Some((JSON, options))).await.map(drop)
    }
}

/// The part of a collection that does not depend on its kind, and so is compiled once.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub api: Api,
    path: String,
    /// Empty, or with a leading slash.
    subresource: String,
    parameters: Vec<(&'static str, String)>,
}

impl Endpoint {
    pub fn url(&self, name: Option<&str>, parameters: &[(&str, &str)]) -> String {
        let mut pairs = parameters.to_vec();
        pairs.extend(self.parameters.iter().map(|(key, value)| (*key, value.as_str())));

        let object = name.map(|name| format!("/{}{}", encode(name), self.subresource)).unwrap_or_default();
        format!("{}{object}{}", self.path, query(&pairs))
    }

    pub fn call(
        &self,
        method: &'static str,
        name: Option<&str>,
        parameters: &[(&str, &str)],
        body: Option<(&'static str, &Value)>,
    ) -> BoxFuture<'_, Result<Bytes>> {
        // The request would address the whole collection.
        if name == Some("") {
            return Box::pin(async { Err(Error::Malformed(anyhow::anyhow!("the object's name is empty"))) });
        }

        let url = self.url(name, parameters);
        let (content_type, body) = body.map(|(media, body)| (media, body.to_string())).unwrap_or_default();
        Box::pin(async move { self.api.call_bytes(method, &url, content_type, body.into()).await })
    }
}

/// A list response whose items are still text.
pub(crate) struct List<'a> {
    pub resource_version: String,
    pub items: Vec<&'a RawValue>,
}

impl List<'_> {
    pub fn parse(body: &[u8]) -> Result<List<'_>> {
        #[derive(Deserialize)]
        struct Wire<'a> {
            #[serde(default)]
            metadata: Value,
            /// Servers written in Go send null for an empty list.
            #[serde(borrow)]
            items: Option<Vec<&'a RawValue>>,
        }

        let Wire { metadata, items } = skiff_json::from_slice(body)?;
        let resource_version = metadata["resourceVersion"].as_str().unwrap_or_default().into();
        Ok(List { resource_version, items: items.unwrap_or_default() })
    }
}
