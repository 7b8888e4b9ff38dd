//! The optional parts of an API server, which it reads once, when it starts its components.

use super::extra_service::Service;
use crate::components::admission::AdmissionOptions;
use crate::components::audit::AuditOptions;
use crate::components::auth::oidc::AuthenticationOptions;
use crate::components::auth::webhooks::AuthorizerOptions;

/// What an administrator or the embedding process adds to an API server. The default adds nothing.
#[derive(Clone, Debug, Default)]
pub struct Plugins {
    /// External token authenticators, in addition to the cluster's own tokens.
    pub authentication: AuthenticationOptions,
    /// The authorizer chain.
    pub authorizers: AuthorizerOptions,
    /// Admission rules in addition to the default ones.
    pub admission: AdmissionOptions,
    /// Audit policy and backends. `None` disables auditing.
    pub audit: Option<AuditOptions>,
    /// Additional services on the API port, such as the image registry.
    pub extra_services: Vec<Service>,
}
