//! Connects to hosts, and reads what they are and which cluster they have joined.

use super::password::{Cancelled, Passwords};
use super::progress::{Board, Line};
use super::ssh::{Destination, Route, Session, quote};
use super::targets::{first, key_name};
use crate::service::config_file::{self, DEFAULT_PATH, Keys};
use crate::service::layout::{BINARY, DEFAULT_DATA_DIR, PACKAGE_BINARY, Role, UNIT_DIR};
use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, stream};
use skiff_console::progress::ProgressArgs;
use std::net::IpAddr;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

const HOSTS_AT_ONCE: usize = 8;
pub const NOTHING_CHANGED: &str = "no host was changed";

/// Prints `KEY=VALUE` lines. Looking up a route sends no packet.
const FACTS: &str = r#"echo "system=$(uname -s)"; echo "architecture=$(uname -m)"; echo "hostname=$(uname -n)"
echo "time=$(date +%s)"; echo "boot=$(cat /proc/sys/kernel/random/boot_id)"; echo "machine=$(cat /etc/machine-id)"
echo "route=$(ip -o route get 192.0.2.1 || ip -o route get 2001:db8::1)"
[ ! -d /run/systemd/system ] || echo systemd=yes"#;

pub struct Host {
    pub label: String,
    pub route: Route,
    pub session: Session,
    pub progress: Line,
}

impl Host {
    /// Connects to one host after the other, so that their prompts do not interleave, and runs `work` if all respond.
    pub async fn with_all<T>(
        destinations: &[&Destination],
        progress: ProgressArgs,
        work: impl AsyncFnOnce(&[Host]) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut passwords = Passwords::default();
        let mut connections = Vec::new();

        for destination in destinations {
            if !progress.quiet {
                eprintln!("connecting to {}", destination.label);
            }
            let connect = async {
                let route = destination.resolve().await?;
                anyhow::Ok((Session::open(destination, &route, &mut passwords).await?, route))
            };
            match connect.await.context(destination.label.clone()) {
                Err(error) if error.is::<Cancelled>() => return Err(error),
                connection => connections.push(connection),
            }
        }
        let connections = collect(connections).context(Unreachable)?;

        let board = Board::new(progress, destinations.iter().map(|destination| destination.label.as_str()));
        let mut hosts = Vec::new();
        for (Destination { label, .. }, (session, route)) in destinations.iter().zip(connections) {
            hosts.push(Host { label: label.clone(), route, session, progress: board.line(label) });
        }

        let outcome = work(&hosts).await;
        futures_util::future::join_all(hosts.iter().map(|host| host.session.close())).await;
        outcome
    }

    /// Returns a file's text, which is empty if the file does not exist.
    pub async fn read(&self, path: &str) -> anyhow::Result<String> {
        self.session.run(&format!("[ ! -e {0} ] || cat {0}", quote(path))).await
    }

    /// `data_dir` is where to look for a cluster's data if Skiff is not installed.
    pub async fn inspect(&self, data_dir: Option<String>) -> anyhow::Result<Facts> {
        self.progress.set("inspecting the host");
        // The lock is that of `skiff install`, which may still run after an interrupted command.
        let binaries = format!("for file in {BINARY} {PACKAGE_BINARY}; do [ ! -x $file ] || echo binary=$file; done");
        let output = self.session.run(&format!("flock {UNIT_DIR} true\n{FACTS}\n{binaries}")).await?;
        let values =
            |key: &'static str| output.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='));
        let value = |key| values(key).next().unwrap_or_default().to_owned();

        ensure!(value("system") == "Linux", "it runs {}, and Skiff needs Linux", value("system"));
        ensure!(value("systemd") == "yes", "systemd is not running, and `skiff install` needs it");
        let time: i64 = value("time").parse().context("reading its clock")?;
        let clock_offset_seconds = time.saturating_sub(jiff::Timestamp::now().as_second());

        let installed = config_file::parse(self.read(DEFAULT_PATH).await?.as_bytes()).context(DEFAULT_PATH)?.1;
        let data_dir = first(&installed, "data-dir").or(data_dir).unwrap_or(DEFAULT_DATA_DIR.into());
        let route = value("route");
        Ok(Facts {
            architecture: value("architecture"),
            hostname: value("hostname").to_lowercase(),
            boot_id: value("boot"),
            machine_id: value("machine"),
            address: route.split(' ').skip_while(|word| *word != "src").nth(1).and_then(|word| word.parse().ok()),
            translated_from: self.translated_from().await,
            clock_offset_seconds,
            binaries: values("binary").map(String::from).collect(),
            joined: self.joined(&data_dir).await?,
            installed,
            data_dir,
        })
    }

    async fn translated_from(&self) -> Option<IpAddr> {
        let accepted_at = self.session.accepted_at.filter(|_| !self.route.has_proxy)?;
        let dialed = tokio::net::lookup_host((self.route.hostname.as_str(), 0)).await.ok()?;
        let dialed: Vec<_> = dialed.map(|address| address.ip()).filter(|ip| !ip.is_loopback()).collect();
        dialed.first().copied().filter(|_| !dialed.contains(&accepted_at.to_canonical()))
    }

    async fn joined(&self, data_dir: &str) -> anyhow::Result<Option<Joined>> {
        let find_role = "if [ -e server/ca.key ]; then echo server; elif [ -e agent/node.crt ]; then echo agent; fi";
        let role = self.session.run(&format!("cd {} || exit 0\n{find_role}", quote(data_dir))).await?;
        let Some(role) = Role::ALL.into_iter().find(|known| known.name() == role.trim()) else { return Ok(None) };

        let ca = self.read(&format!("{data_dir}/{}/ca.crt", role.name())).await?;
        let certificate = self.read(&format!("{data_dir}/agent/node.crt")).await?;
        let subject = CertificateDer::from_pem_slice(certificate.as_bytes()).ok();
        let subject = subject.and_then(|certificate| skiff_identity::common_name(&certificate));
        let node = subject.and_then(|subject| subject.strip_prefix("system:node:").map(String::from));
        Ok(Some(Joined { role, ca, node }))
    }
}

/// The context of the error for hosts that gave no root shell.
#[derive(Debug)]
pub struct Unreachable;

impl std::fmt::Display for Unreachable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(NOTHING_CHANGED)
    }
}

pub struct Facts {
    /// As in `uname -m`.
    pub architecture: String,
    pub hostname: String,
    pub boot_id: String,
    pub machine_id: String,
    /// The source address of the default route.
    pub address: Option<IpAddr>,
    /// The address that `ssh` dialed, if NAT has translated it.
    pub translated_from: Option<IpAddr>,
    /// How far its clock is ahead of the workstation's.
    pub clock_offset_seconds: i64,
    /// The paths of its `skiff` binaries. A service runs the first.
    pub binaries: Vec<String>,
    /// Its configuration file.
    pub installed: Keys,
    pub data_dir: String,
    pub joined: Option<Joined>,
}

impl Facts {
    /// A setting after an installation with `requested`, by the name of the server's flag.
    pub fn setting(&self, requested: &Keys, key: &str) -> Option<String> {
        let of = |keys| Role::ALL.into_iter().find_map(|role| first(keys, key_name(key, role)));
        of(requested).or_else(|| of(&self.installed))
    }

    /// The name of its server or node after an installation with `requested`.
    pub fn name(&self, requested: &Keys) -> String {
        let joined = self.joined.as_ref().and_then(|joined| joined.node.clone());
        joined.or_else(|| self.setting(requested, "name")).unwrap_or(self.hostname.clone())
    }
}

/// A host's identity in a cluster.
pub struct Joined {
    pub role: Role,
    /// The certificates that it trusts, as PEM.
    pub ca: String,
    node: Option<String>,
}

/// Whether two bundles of CA certificates are of one cluster. During a rotation, one may have two certificates.
pub fn is_same_cluster(first: &str, second: &str) -> bool {
    let hashes = |pem| skiff_identity::split_certificates(pem).into_iter().flat_map(|pem| skiff_identity::hash(&pem));
    hashes(first).any(|hash| hashes(second).any(|other| other == hash))
}

/// Runs a step for several hosts at once, and reports all failures, each with its host.
pub async fn on_each<'a, T>(
    steps: impl Iterator<Item = (&'a Host, impl Future<Output = anyhow::Result<T>>)>,
) -> anyhow::Result<Vec<T>> {
    let steps = steps.map(|(host, step)| async move { step.await.context(host.label.clone()) });
    collect(stream::iter(steps).buffered(HOSTS_AT_ONCE).collect().await)
}

/// Returns all values, or one error with a line for each failure.
pub fn collect<T>(results: Vec<anyhow::Result<T>>) -> anyhow::Result<Vec<T>> {
    let errors = results.iter().filter_map(|result| Some(format!("{:#}", result.as_ref().err()?)));
    let errors: Vec<_> = errors.collect();

    ensure!(errors.len() < 2, "{} problems:\n{}", errors.len(), errors.join("\n"));
    results.into_iter().collect()
}
