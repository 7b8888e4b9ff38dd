//! The authorizer chain: Node then RBAC by default, or as an AuthorizationConfiguration specifies.
//!
//! Source: Kubernetes API reference, `AuthorizationConfiguration` of apiserver.config.k8s.io/v1.

use super::access::{AccessWebhook, WebhookConfig};
use crate::components::config_file;
use parking_lot::RwLock;
use serde::Deserialize;
use skiff_api::field_error::FieldError;
use skiff_daemon::tasks::Tasks;
use std::path::PathBuf;
use std::sync::Arc;

const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];

/// Authorizer options.
#[derive(Clone, Debug, Default)]
pub struct AuthorizerOptions {
    /// An AuthorizationConfiguration, YAML or JSON. It is reloaded when it changes.
    pub configuration: Option<PathBuf>,
    /// The kubeconfig of a webhook that is called after Node and RBAC. Mutually exclusive with `configuration`.
    pub webhook: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AuthorizationConfiguration {
    authorizers: Vec<AuthorizerConfig>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AuthorizerConfig {
    #[serde(rename = "type")]
    kind: String,
    name: String,
    webhook: Option<WebhookConfig>,
}

#[derive(Debug)]
pub enum Authorizer {
    /// The Node authorizer.
    Node,
    Rbac,
    Webhook(Box<AccessWebhook>),
}

/// Authorizers in evaluation order.
pub type AuthorizerChain = Arc<[Authorizer]>;

/// The active chain. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Authorizers(Arc<RwLock<AuthorizerChain>>);

impl Authorizers {
    /// # Errors
    /// The configuration is invalid. The error names the file, the field and the reason.
    pub fn load(options: &AuthorizerOptions, tasks: &Tasks) -> anyhow::Result<Authorizers> {
        let chain: AuthorizerChain = match (&options.configuration, &options.webhook) {
            (Some(_), Some(_)) => {
                anyhow::bail!(
                    "--authorization-config and --authorization-webhook-config-file are mutually exclusive; add the webhook to the configuration"
                )
            }
            (Some(path), None) => config_file::load(path, parse)?,
            (None, None) => Arc::new([Authorizer::Node, Authorizer::Rbac]),
            (None, Some(path)) => {
                let webhook = AccessWebhook::of_kubeconfig(path)?;
                Arc::new([Authorizer::Node, Authorizer::Rbac, Authorizer::Webhook(Box::new(webhook))])
            }
        };

        let authorizers = Authorizers(Arc::new(RwLock::new(chain)));
        if let Some(path) = options.configuration.clone() {
            tasks.with(authorizers.clone()).spawn("authorization-config", move |shared| {
                config_file::watch_file(path.clone(), move |text| {
                    let chain = parse(text)?;
                    *shared.0.write() = chain;
                    Ok(())
                })
            });
        }
        Ok(authorizers)
    }

    pub fn now(&self) -> AuthorizerChain {
        self.0.read().clone()
    }
}

fn parse(text: &str) -> Result<AuthorizerChain, String> {
    let config: AuthorizationConfiguration = config_file::parse(text, "AuthorizationConfiguration", &VERSIONS)?;
    let mut problems = Vec::new();
    let mut chain = Vec::new();
    if config.authorizers.is_empty() {
        problems.push(FieldError::required("authorizers", "list one or more authorizers"));
    }

    let mut names: Vec<&str> = Vec::new();
    for (index, authorizer) in config.authorizers.iter().enumerate() {
        let field_path = |field: &str| format!("authorizers[{index}].{field}");
        if authorizer.name.is_empty() || names.contains(&authorizer.name.as_str()) {
            problems.push(FieldError::invalid(
                field_path("name"),
                authorizer.name.as_str(),
                "every authorizer needs a unique name",
            ));
        }
        names.push(&authorizer.name);

        let is_duplicate = |kind: &str| config.authorizers[..index].iter().any(|earlier| earlier.kind == kind);
        match (authorizer.kind.as_str(), &authorizer.webhook) {
            ("Webhook", Some(webhook)) => {
                let webhook = AccessWebhook::read(&authorizer.name, webhook, &field_path("webhook"), &mut problems);
                chain.extend(webhook.map(|webhook| Authorizer::Webhook(Box::new(webhook))));
            }
            ("Webhook", None) => {
                problems.push(FieldError::required(field_path("webhook"), "required when type=Webhook"))
            }
            (_, Some(_)) => {
                problems.push(FieldError::forbidden(field_path("webhook"), "applies only to the type Webhook"))
            }
            (kind @ ("Node" | "RBAC"), None) if is_duplicate(kind) => {
                problems.push(FieldError::duplicate(field_path("type"), kind))
            }
            ("Node", None) => chain.push(Authorizer::Node),
            ("RBAC", None) => chain.push(Authorizer::Rbac),
            (other, None) => {
                problems.push(FieldError::not_supported(field_path("type"), other, &["Node", "RBAC", "Webhook"]))
            }
        }
    }

    config_file::fail_on_problems(&problems).map(|()| chain.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_authorizer_chain() {
        let check = |authorizers: &str, expected: Result<&str, &str>| {
            let text = format!(
                "{{apiVersion: apiserver.config.k8s.io/v1, kind: AuthorizationConfiguration, authorizers: {authorizers}}}"
            );
            let found = parse(&text).map(|ordered| format!("{ordered:?}"));

            match expected {
                Ok(chain) => assert_eq!(found.as_deref(), Ok(chain), "{authorizers}"),
                Err(fragment) => {
                    assert!(found.as_ref().is_err_and(|error| error.contains(fragment)), "{authorizers}: {found:?}")
                }
            }
        };

        check("[{type: RBAC, name: roles}, {type: Node, name: nodes}]", Ok("[Rbac, Node]"));
        check("[]", Err("authorizers: Required value"));
        check("[{type: ABAC, name: a}]", Err("authorizers[0].type: Unsupported value: \"ABAC\""));
        check("[{type: RBAC, name: a}, {type: RBAC, name: a}]", Err("authorizers[1].name: Invalid value"));
        check("[{type: Webhook, name: a}]", Err("authorizers[0].webhook: Required value"));

        let webhook = |fields: &str| {
            format!(
                "[{{type: Webhook, name: a, webhook: {{timeout: 3s, subjectAccessReviewVersion: v1, failurePolicy: Deny, {fields}}}}}]"
            )
        };

        let by_file = "connectionInfo: {type: KubeConfigFile, kubeConfigFile: /nowhere/at/all}";
        check(&webhook(by_file), Err("authorizers[0].webhook.connectionInfo.kubeConfigFile"));
        check(
            &webhook("connectionInfo: {type: InClusterConfig}"),
            Err("authorizers[0].webhook.connectionInfo.type: Unsupported value"),
        );

        let conditions = format!(
            "{by_file}, matchConditionSubjectAccessReviewVersion: v1, matchConditions: [{{expression: request.user}}]"
        );
        check(
            &webhook(&conditions),
            Err("matchConditions[0].expression: Invalid value: \"request.user\": must evaluate to bool"),
        );
        check(&webhook(&format!("{by_file}, timeouts: 1s")), Err("unknown field `timeouts`"));
    }
}
