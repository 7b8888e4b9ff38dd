//! `skiff kubeconfig create`: issues a user's kubeconfig through the CertificateSigningRequest API.

use jiff::{SignedDuration, Timestamp};
use skiff_client::Api;
use skiff_identity::{CertPair, user};
use skiff_operations::connection::ClusterArgs;
use skiff_operations::new_kubeconfig::{Login, OutputArgs, lifetime};
use skiff_operations::users::{self, Grant};
use skiff_types::meta;
use std::process::ExitCode;

/// Issue kubeconfigs for users
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Print a kubeconfig with a new client certificate, which cannot be revoked before it expires
    Create(CreateArgs),
}

#[derive(clap::Args, Debug)]
struct CreateArgs {
    /// User name
    #[arg(value_parser = subject_name)]
    name: String,
    /// Group of the user; repeatable
    #[arg(long, value_parser = subject_name)]
    group: Vec<String>,
    /// Certificate lifetime, from 10m to 365d
    #[arg(long, default_value = "30d", value_parser = lifetime)]
    ttl: SignedDuration,
    /// Bind the user to this Role of the namespace
    #[arg(long, conflicts_with = "clusterrole")]
    role: Option<String>,
    /// Bind the user to this ClusterRole, such as view, edit or admin, within the namespace only
    #[arg(long)]
    clusterrole: Option<String>,
    /// Make the user an administrator of the whole cluster, by a binding to the ClusterRole cluster-admin
    #[arg(long, conflicts_with_all = ["role", "clusterrole"])]
    admin: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

fn subject_name(text: &str) -> Result<String, &'static str> {
    match text {
        "system:masters" => Err("this group bypasses authorization, so its access could never be withdrawn; \
                                 use --admin, which binds the ClusterRole cluster-admin to the user"),
        _ if text.starts_with("system:") => Err("the prefix system: is reserved for the cluster's own components"),
        _ if text.is_empty() || text.trim() != text || text.contains(char::is_control) => {
            Err("a name must not be empty, start or end with a space, or contain control characters")
        }
        _ => Ok(text.to_owned()),
    }
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let Verb::Create(args) = options.verb;
    let api = args.cluster.api()?;

    args.output.deliver(create(&api, &args)).await?;
    Ok(ExitCode::SUCCESS)
}

/// Issues the certificate, binds the role and returns the kubeconfig.
async fn create(api: &Api, args: &CreateArgs) -> anyhow::Result<String> {
    let cluster = args.output.cluster(api).await?;
    let grant = match (&args.role, &args.clusterrole) {
        (Some(name), _) => Some(Grant::Role(name)),
        (_, Some(name)) => Some(Grant::ClusterRole(name)),
        _ => args.admin.then_some(Grant::Admin),
    };
    if let Some(grant) = grant {
        grant.check(api).await?;
    }

    let key = user::generate_key()?;
    let certificate = users::sign(api, &user::request(&key, &args.name, &args.group)?, args.ttl).await?;
    let access = match grant {
        Some(grant) => grant.bind(api, &args.name).await?,
        None => "no role was bound (see --admin and --clusterrole), so only existing bindings of the user and its groups apply".into(),
    };

    let server = &cluster.server;
    let expires = meta::format_time(Timestamp::now() + args.ttl);
    eprintln!("issued a certificate for {} at https://{server}, valid until {expires}; {access}", args.name);
    Ok(cluster.kubeconfig(&args.name, &api.namespace, Login::Certificate(CertPair { certificate, key })))
}
