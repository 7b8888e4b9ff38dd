//! Options of `skiff server` about requests: who may sign in, who decides, who hears of it. They have the names and meanings that they have for a kube-apiserver.

use anyhow::Context as _;
use skiff_apiserver::{AdmissionOptions, AuditOptions, AuthorizerOptions, OidcOptions, Rotation, SignInOptions};
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct AccessArgs {
    /// Whose tokens are taken: an AuthenticationConfiguration of apiserver.config.k8s.io/v1
    #[arg(long, conflicts_with_all = ["oidc_issuer_url", "oidc_client_id", "oidc_username_claim", "oidc_username_prefix",
        "oidc_groups_claim", "oidc_groups_prefix", "oidc_ca_file", "oidc_required_claim"], help_heading = "Authentication")]
    authentication_config: Option<PathBuf>,
    /// The issuer of OpenID tokens that are taken, as their claim iss has it
    #[arg(long, requires = "oidc_client_id", help_heading = "Authentication")]
    oidc_issuer_url: Option<String>,
    /// For whom OpenID tokens must be: their claim aud
    #[arg(long, requires = "oidc_issuer_url", help_heading = "Authentication")]
    oidc_client_id: Option<String>,
    /// The claim that names the user
    #[arg(long, default_value = "sub", requires = "oidc_issuer_url", help_heading = "Authentication")]
    oidc_username_claim: String,
    /// What stands before the names of users; - for nothing [default: the issuer's URL and #, but for the claim email]
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        allow_hyphen_values = true,
        requires = "oidc_issuer_url",
        help_heading = "Authentication"
    )]
    oidc_username_prefix: String,
    /// The claim that names the user's groups
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        requires = "oidc_issuer_url",
        help_heading = "Authentication"
    )]
    oidc_groups_claim: String,
    /// What stands before the names of groups
    #[arg(
        long,
        default_value = "",
        hide_default_value = true,
        requires = "oidc_issuer_url",
        help_heading = "Authentication"
    )]
    oidc_groups_prefix: String,
    /// The authority that certifies the issuer [default: those that this machine trusts]
    #[arg(long, requires = "oidc_issuer_url", help_heading = "Authentication")]
    oidc_ca_file: Option<PathBuf>,
    /// A claim that must have this value: claim=value
    #[arg(long, value_delimiter = ',', requires = "oidc_issuer_url", help_heading = "Authentication")]
    oidc_required_claim: Vec<String>,
    /// A kubeconfig that leads to a server that knows further tokens
    #[arg(long, help_heading = "Authentication")]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// How long what it says of a token is good
    #[arg(long, default_value = "2m", help_heading = "Authentication")]
    authentication_token_webhook_cache_ttl: jiff::SignedDuration,
    /// Who decides what users may do, in which order: an AuthorizationConfiguration of apiserver.config.k8s.io/v1
    #[arg(long, conflicts_with = "authorization_webhook_config_file", help_heading = "Authorization and admission")]
    authorization_config: Option<PathBuf>,
    /// A kubeconfig that leads to a server that is asked where neither nodes' rules nor roles allow a request
    #[arg(long, help_heading = "Authorization and admission")]
    authorization_webhook_config_file: Option<PathBuf>,
    /// Which requests the audit tells, and how much of them: a Policy of audit.k8s.io/v1
    #[arg(long, help_heading = "Audit")]
    audit_policy_file: Option<PathBuf>,
    /// The file that the audit's events are appended to, one a line; - for standard output
    #[arg(long, requires = "audit_policy_file", help_heading = "Audit")]
    audit_log_path: Option<PathBuf>,
    /// The size at which the audit log begins anew, megabytes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1 << 20), help_heading = "Audit")]
    audit_log_maxsize: u64,
    /// How many full audit logs are kept; 0 for all
    #[arg(long, default_value_t = 0, help_heading = "Audit")]
    audit_log_maxbackup: usize,
    /// How long full audit logs are kept, days; 0 for ever
    #[arg(long, default_value_t = 0, help_heading = "Audit")]
    audit_log_maxage: u32,
    /// A kubeconfig that leads to a server that is sent the audit's events
    #[arg(long, requires = "audit_policy_file", help_heading = "Audit")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Rules for writes that are not in force by default: AlwaysPullImages, ExtendedResourceToleration, PodNodeSelector
    #[arg(long, value_delimiter = ',', help_heading = "Authorization and admission")]
    enable_admission_plugins: Vec<String>,
    /// Settings of such rules: an AdmissionConfiguration of apiserver.config.k8s.io/v1
    #[arg(long, help_heading = "Authorization and admission")]
    admission_control_config_file: Option<PathBuf>,
    /// How many requests that only read are answered at the same time; priority levels share the sum of both numbers
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(1..=1 << 20), help_heading = "Request limits")]
    max_requests_inflight: u32,
    /// How many requests that write are answered at the same time
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1 << 20), help_heading = "Request limits")]
    max_mutating_requests_inflight: u32,
}

impl AccessArgs {
    pub fn sign_in(&self) -> anyhow::Result<SignInOptions> {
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
        let good_for = Duration::try_from(self.authentication_token_webhook_cache_ttl)
            .context("--authentication-token-webhook-cache-ttl must not be negative")?;
        let token_webhook = self.authentication_token_webhook_config_file.clone().map(|path| (path, good_for));
        Ok(SignInOptions { configuration: self.authentication_config.clone(), oidc, token_webhook })
    }

    pub fn authorizers(&self) -> AuthorizerOptions {
        let (configuration, webhook) =
            (self.authorization_config.clone(), self.authorization_webhook_config_file.clone());
        AuthorizerOptions { configuration, webhook }
    }

    pub fn admission(&self) -> AdmissionOptions {
        let (plugins, configuration) =
            (self.enable_admission_plugins.clone(), self.admission_control_config_file.clone());
        AdmissionOptions { plugins, configuration }
    }

    /// How many requests are answered at the same time.
    pub fn requests(&self) -> u32 {
        self.max_requests_inflight + self.max_mutating_requests_inflight
    }

    /// None where no policy wants anything told.
    pub fn audit(&self) -> Option<AuditOptions> {
        let rotation = Rotation {
            bytes_max: self.audit_log_maxsize << 20,
            backups_max: self.audit_log_maxbackup,
            days_max: self.audit_log_maxage,
        };
        let (log, webhook) = (self.audit_log_path.clone(), self.audit_webhook_config_file.clone());
        self.audit_policy_file.clone().map(|policy| AuditOptions { policy, log, rotation, webhook })
    }
}
