//! Authentication and authorization of API requests.

pub mod authenticate;
pub mod authorize;
pub mod impersonate;
pub mod impersonation_modes;
pub mod ingress_secrets;
pub mod node_rules;
pub mod node_volumes;
pub mod oidc;
pub mod pod_graph;
pub mod policy;
pub mod rbac;
pub mod remote;
pub mod token_file;
pub mod user;
pub mod webhooks;
