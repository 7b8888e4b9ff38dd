//! An in-process API server, which defaults the objects and shows where a limit rejects them.

use crate::stages::kind_of;
use http_body_util::BodyExt as _;
use skiff_apiserver::node::NoNodes;
use skiff_apiserver::{ApiServer, Config, TokenSigner, UserInfo};
use skiff_json::{Value, json};
use skiff_types::meta::{list_at, str_at};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::runtime::{Builder, Runtime};

pub struct Api {
    server: ApiServer,
    runtime: Runtime,
}

#[derive(Debug)]
pub enum Rejection {
    /// The limits that hold for all kinds.
    TooLarge,
    Other(String),
}

impl Api {
    pub fn start() -> Api {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let server = runtime.block_on(async {
            let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
            config.controllers = false;
            let server = ApiServer::new(config, skiff_store::Store::in_memory().await, Arc::new(NoNodes)).unwrap();
            server.ready().await;

            let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
            server.client(UserInfo::apiserver()).create(&kind_of(&account), "default", account).await.unwrap();
            server
        });
        Api { server, runtime }
    }

    /// The resources that the role `edit` may create, without subresources.
    pub fn editable_resources(&self) -> BTreeSet<String> {
        let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:aggregate-to-edit";
        let role = self.request("GET", path, String::new()).expect("the role");

        let rules =
            list_at(&role, &["rules"]).iter().filter(|rule| list_at(rule, &["verbs"]).contains(&json!("create")));
        let names = rules.flat_map(|rule| list_at(rule, &["resources"])).filter_map(Value::as_str);
        names.filter(|name| !name.contains('/')).map(String::from).collect()
    }

    /// The object as it would be stored.
    pub fn admit(&self, object: &Value) -> Result<Value, Rejection> {
        let kind = kind_of(object);
        let root = if kind.group.is_empty() { "/api" } else { "/apis" };
        let path = format!("{root}/{}/namespaces/default/{}?dryRun=All", kind.api_version(), kind.plural);
        self.request("POST", &path, object.to_string())
    }

    fn request(&self, method: &str, path: &str, body: String) -> Result<Value, Rejection> {
        let request = http::Request::builder().method(method).uri(path).header("content-type", "application/json");
        let request = request.body(axum::body::Body::from(body)).expect("a request");
        let response = self.runtime.block_on(self.server.handle(request, Some(&UserInfo::apiserver()), "localhost"));

        let code = response.status().as_u16();
        let body = self.runtime.block_on(response.into_body().collect()).expect("a body").to_bytes();
        let body = skiff_objects::size::parse_stored(&body).expect("JSON");
        match code {
            200 | 201 => Ok(body),
            413 => Err(Rejection::TooLarge),
            _ => Err(Rejection::Other(str_at(&body, &["message"]).chars().take(300).collect())),
        }
    }
}
