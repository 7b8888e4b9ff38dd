//! `skiff kubeconfig create`: issues a user's kubeconfig through the CertificateSigningRequest API.

use anyhow::Context as _;
use jiff::{SignedDuration, Timestamp};
use skiff_client::ServerList;
use skiff_client::{Api, LOCAL_CLUSTER_DIR};
use skiff_console::print::print_text;
use skiff_identity::{CertPair, LEAF_LIFE, user};
use skiff_json::{Value, json};
use skiff_operations::connection::ClusterArgs;
use skiff_operations::join_tokens::join_address;
use skiff_operations::users::{self, Grant};
use skiff_types::meta;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The shortest lifetime that a CSR can request.
const TTL_MIN: SignedDuration = SignedDuration::from_mins(10);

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
    /// API address to write, which the servers' certificates must name (--tls-san) [default: the virtual IP, the
    /// current kubeconfig's, or on a server its advertised address]
    #[arg(long, value_name = "HOST[:PORT]")]
    server: Option<String>,
    /// Create this file with mode 0600 instead of printing
    #[arg(long)]
    file: Option<PathBuf>,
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

fn lifetime(text: &str) -> Result<SignedDuration, &'static str> {
    let length = skiff_types::duration::parse_signed(text);
    let length = length.ok().filter(|length| (TTL_MIN..=LEAF_LIFE).contains(length));
    length.ok_or("expected a time from 10m to 365d, such as 8h or 90d")
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let Verb::Create(args) = options.verb;
    let api = args.cluster.api()?;
    let Some(path) = &args.file else {
        print_text(&create(&api, &args).await?)?;
        return Ok(ExitCode::SUCCESS);
    };

    // Open the file first, so that an unusable path changes nothing in the cluster.
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = file.with_context(|| format!("creating {}, which must be a new file", path.display()))?;

    let written = async {
        let text = create(&api, &args).await?;
        file.write_all(text.as_bytes()).with_context(|| format!("writing {}", path.display()))
    };
    written.await.inspect_err(|_| drop(std::fs::remove_file(path)))?;
    Ok(ExitCode::SUCCESS)
}

/// Issues the certificate, binds the role and returns the kubeconfig.
async fn create(api: &Api, args: &CreateArgs) -> anyhow::Result<String> {
    anyhow::ensure!(!api.ca.is_empty(), "your kubeconfig has no certificate-authority to copy into the new one");
    let server = match &args.server {
        Some(text) => skiff_client::grpc::server_address(text).context("--server")?,
        None => default_server(api).await,
    };
    let grant = match (&args.role, &args.clusterrole) {
        (Some(name), _) => Some(Grant::Role(name)),
        (_, Some(name)) => Some(Grant::ClusterRole(name)),
        _ => args.admin.then_some(Grant::Admin),
    };
    if let Some(grant) = grant {
        grant.check(api).await?;
    }
    let ca = users::current_ca(api).await?;

    let list = ServerList { servers: api.addresses().await?.servers, aliases: vec![server.clone()] };

    let key = user::generate_key()?;
    let certificate = users::sign(api, &user::request(&key, &args.name, &args.group)?, args.ttl).await?;
    let access = match grant {
        Some(grant) => grant.bind(api, &args.name).await?,
        None => "no role was bound (see --admin and --clusterrole), so only existing bindings of the user and its groups apply".into(),
    };

    let text = skiff_client::kubeconfig(&format!("https://{server}"), &ca, &CertPair { certificate, key });
    let mut config: Value = skiff_json::from_str(&text)?;
    let context = format!("{}@skiff", args.name);
    list.write_to(&mut config["clusters"][0]["cluster"]);
    config["users"][0]["name"] = json!(args.name);
    config["contexts"][0] =
        json!({"name": context, "context": {"cluster": "skiff", "user": args.name, "namespace": api.namespace}});
    config["current-context"] = json!(context);

    let expires = meta::format_time(Timestamp::now() + args.ttl);
    eprintln!("issued a certificate for {} at https://{server}, valid until {expires}; {access}", args.name);
    Ok(format!("{config:#}\n"))
}

/// A local cluster keeps its loopback address, which leads to whichever of its servers is alive.
async fn default_server(api: &Api) -> String {
    let local = Api::from_kubeconfig(&Path::new(LOCAL_CLUSTER_DIR).join("kubeconfig"));
    if local.is_ok_and(|local| local.ca == api.ca) { api.host().to_owned() } else { join_address(api).await }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_are_within_the_signers_limits() {
        for (text, seconds) in [("10m", 600), ("8h", 28_800), ("2w", 1_209_600), ("365d", 31_536_000)] {
            assert_eq!(lifetime(text).unwrap().as_secs(), seconds);
        }

        for bad in ["", "0", "9m", "366d", "-1h", "1mo", "soon"] {
            assert!(lifetime(bad).is_err(), "{bad}");
        }
    }
}
