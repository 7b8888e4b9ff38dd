//! `skiff server` flags for authentication, authorization, audit, admission and request limits. Names and meanings
//! match kube-apiserver's.

use anyhow::Context as _;
use skiff_apiserver::{
    AdmissionOptions, AuditOptions, AuthenticationOptions, AuthorizerOptions, OidcOptions, Rotation,
};
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct AccessArgs {
    /// Path to an AuthenticationConfiguration file (apiserver.config.k8s.io/v1)
    #[arg(long, conflicts_with_all = ["oidc_issuer_url", "oidc_client_id", "oidc_username_claim", "oidc_username_prefix",
        "oidc_groups_claim", "oidc_groups_prefix", "oidc_ca_file", "oidc_required_claim"], help_heading = "Authentication")]
    authentication_config: Option<PathBuf>,
    /// URL of the OpenID issuer, which must match the iss claim
    #[arg(long, requires = "oidc_client_id", help_heading = "Authentication")]
    oidc_issuer_url: Option<String>,
    /// OpenID client ID, which must match the aud claim
    #[arg(long, requires = "oidc_issuer_url", help_heading = "Authentication")]
    oidc_client_id: Option<String>,
    /// OpenID claim to use as the user name
    #[arg(long, default_value = "sub", requires = "oidc_issuer_url", help_heading = "Authentication")]
    oidc_username_claim: String,
    /// Prefix for user names; - for none [default: the issuer URL and #, unless the claim is email]
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        allow_hyphen_values = true,
        requires = "oidc_issuer_url",
        help_heading = "Authentication"
    )]
    oidc_username_prefix: String,
    /// OpenID claim to use as the user's groups
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        requires = "oidc_issuer_url",
        help_heading = "Authentication"
    )]
    oidc_groups_claim: String,
    /// Prefix for group names
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        requires = "oidc_issuer_url",
        help_heading = "Authentication"
    )]
    oidc_groups_prefix: String,
    /// CA certificate that verifies the OpenID issuer [default: the host's root CAs]
    #[arg(long, requires = "oidc_issuer_url", help_heading = "Authentication")]
    oidc_ca_file: Option<PathBuf>,
    /// Claim that the token must have, as claim=value
    #[arg(long, value_delimiter = ',', requires = "oidc_issuer_url", help_heading = "Authentication")]
    oidc_required_claim: Vec<String>,
    /// Kubeconfig of the token authentication webhook
    #[arg(long, help_heading = "Authentication")]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// How long to cache responses from the token authentication webhook
    #[arg(long, default_value = "2m", value_parser = skiff_types::duration::parse_signed, help_heading = "Authentication")]
    authentication_token_webhook_cache_ttl: jiff::SignedDuration,
    /// Path to an AuthorizationConfiguration file (apiserver.config.k8s.io/v1), which lists the authorizers in order
    #[arg(long, conflicts_with = "authorization_webhook_config_file", help_heading = "Authorization and admission")]
    authorization_config: Option<PathBuf>,
    /// Kubeconfig of an authorization webhook, queried when neither the Node authorizer nor RBAC allows a request
    #[arg(long, help_heading = "Authorization and admission")]
    authorization_webhook_config_file: Option<PathBuf>,
    /// Path to an audit Policy file (audit.k8s.io/v1)
    #[arg(long, help_heading = "Audit")]
    audit_policy_file: Option<PathBuf>,
    /// File to append audit events to, one per line; - for standard output
    #[arg(long, requires = "audit_policy_file", help_heading = "Audit")]
    audit_log_path: Option<PathBuf>,
    /// Size in megabytes at which the audit log is rotated
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1 << 20), help_heading = "Audit")]
    audit_log_maxsize: u64,
    /// Maximum number of rotated audit logs to retain; 0 for no limit
    #[arg(long, default_value_t = 0, help_heading = "Audit")]
    audit_log_maxbackup: usize,
    /// Maximum number of days to retain rotated audit logs; 0 for no limit
    #[arg(long, default_value_t = 0, help_heading = "Audit")]
    audit_log_maxage: u32,
    /// Kubeconfig of the audit webhook
    #[arg(long, requires = "audit_policy_file", help_heading = "Audit")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Admission plugins to enable in addition to the defaults: AlwaysPullImages, ExtendedResourceToleration,
    /// PodNodeSelector
    #[arg(long, value_delimiter = ',', help_heading = "Authorization and admission")]
    enable_admission_plugins: Vec<String>,
    /// Path to an AdmissionConfiguration file (apiserver.config.k8s.io/v1)
    #[arg(long, help_heading = "Authorization and admission")]
    admission_control_config_file: Option<PathBuf>,
    /// Maximum number of read-only requests in flight; priority levels share the sum of this and
    /// --max-mutating-requests-inflight
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(1..=1 << 20), help_heading = "Request limits")]
    max_requests_inflight: u32,
    /// Maximum number of mutating requests in flight
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1 << 20), help_heading = "Request limits")]
    max_mutating_requests_inflight: u32,
}

impl AccessArgs {
    pub fn authentication(&self) -> anyhow::Result<AuthenticationOptions> {
        let oidc = self.oidc_issuer_url.clone().map(|issuer_url| OidcOptions {
            issuer_url,
            client_id: self.oidc_client_id.clone().unwrap_or_default(),
            username_claim: self.oidc_username_claim.clone(),
            username_prefix: self.oidc_username_prefix.clone(),
            groups_claim: self.oidc_groups_claim.clone(),
            groups_prefix: self.oidc_groups_prefix.clone(),
            ca_file: self.oidc_ca_file.clone(),
            required_claims: self.oidc_required_claim.clone(),
        });

        let cache_ttl = Duration::try_from(self.authentication_token_webhook_cache_ttl)
            .context("--authentication-token-webhook-cache-ttl must not be negative")?;
        let token_webhook = self.authentication_token_webhook_config_file.clone().map(|path| (path, cache_ttl));

        Ok(AuthenticationOptions { configuration: self.authentication_config.clone(), oidc, token_webhook })
    }

    pub fn authorizers(&self) -> AuthorizerOptions {
        let configuration = self.authorization_config.clone();
        let webhook = self.authorization_webhook_config_file.clone();
        AuthorizerOptions { configuration, webhook }
    }

    pub fn admission(&self) -> AdmissionOptions {
        let plugins = self.enable_admission_plugins.clone();
        let configuration = self.admission_control_config_file.clone();
        AdmissionOptions { plugins, configuration }
    }

    /// Returns the total limit of requests in flight.
    pub fn requests(&self) -> u32 {
        self.max_requests_inflight + self.max_mutating_requests_inflight
    }

    /// Returns `None` without an audit policy.
    pub fn audit(&self) -> Option<AuditOptions> {
        let rotation = Rotation {
            bytes_max: self.audit_log_maxsize << 20,
            backups_max: self.audit_log_maxbackup,
            days_max: self.audit_log_maxage,
        };
        let log = self.audit_log_path.clone();
        let webhook = self.audit_webhook_config_file.clone();
        self.audit_policy_file.clone().map(|policy| AuditOptions { policy, log, rotation, webhook })
    }
}
