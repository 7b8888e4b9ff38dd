//! The cluster's context in the workstation's kubeconfig: its name, and an address that responds.

use super::host::is_same_cluster;
use crate::user_kubeconfig::{self, LISTS, find};
use anyhow::{Context as _, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use skiff_client::{Api, MergedKubeconfig, ServerList};
use skiff_json::Value;
use skiff_types::{base64, meta};
use std::path::{Path, PathBuf};
use std::time::Duration;

const DEFAULT_CONTEXT: &str = "skiff";
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The files that kubectl reads, with their content. New entries go into the first.
pub struct UserConfig {
    files: Vec<(MergedKubeconfig, Value)>,
}

impl UserConfig {
    pub fn open(explicit: Option<&Path>) -> anyhow::Result<UserConfig> {
        let home = user_kubeconfig::of_invoking_user()?;
        let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
        // Skiff rewrites and deletes the kubeconfigs in its own data directory.
        let is_usable = |path: &PathBuf| !path.as_os_str().is_empty() && !path.starts_with("/var/lib/skiff");

        let mut paths: Vec<_> = match explicit {
            Some(path) => vec![path.to_owned()],
            None => std::env::split_paths(&listed).filter(is_usable).collect(),
        };
        if paths.is_empty() {
            paths.push(home.path.clone());
        }

        let read = |path| {
            let file = MergedKubeconfig { path: std::path::absolute(path)?, ..home.clone() };
            anyhow::Ok((file.clone(), user_kubeconfig::load(&file)?))
        };
        Ok(UserConfig { files: paths.iter().map(read).collect::<Result<_, _>>()? })
    }

    pub fn check_writable(&self) -> anyhow::Result<()> {
        user_kubeconfig::edit(&self.files[0].0, |_| ())
    }

    /// Returns a name that replaces no entry of another cluster. `ca` is that of a cluster that exists.
    pub fn context_name(&self, requested: Option<&str>, ca: Option<&str>) -> anyhow::Result<String> {
        let configs: Vec<_> = self.files.iter().map(|(_, config)| config).collect();
        choose_name(&configs, requested.filter(|name| !name.is_empty()), ca)
    }

    /// Adds and selects the context, with the first of `addresses` that responds. `admin` is a server's kubeconfig.
    pub async fn save(&self, name: &str, mut admin: Value, addresses: &[String], host: &str) -> anyhow::Result<()> {
        let api = Api::from_text(&admin.to_string(), "admin.kubeconfig".as_ref())?.with_proxy_variables();
        let has_context = |(_, config): &&(_, Value)| find(config, "contexts", name).is_some();
        let (file, config) = self.files.iter().find(has_context).unwrap_or(&self.files[0]);

        let reachable = first_responding(&api, addresses).await;
        let address = reachable.as_ref().or(addresses.first()).context("the server's address is unknown")?;
        admin["clusters"][0]["cluster"]["server"] = format!("https://{address}").into();
        if reachable.is_some() {
            let servers = api.at(address.clone()).addresses().await?.servers;
            ServerList { servers, aliases: vec![address.clone()] }.write_to(&mut admin["clusters"][0]["cluster"]);
        }

        // The user may have set up a tunnel or a proxy.
        if let Some(existing) = find(config, "clusters", name).filter(|_| reachable.is_none()) {
            admin["clusters"][0]["cluster"] = existing["cluster"].clone();
        }

        let previous = user_kubeconfig::edit(file, |config| user_kubeconfig::insert(config, name, &admin, true))?;
        let previous = previous.filter(|name| !name.is_empty()).map(|name| format!(", instead of {name}"));
        let server = meta::str_at(&admin["clusters"][0], &["cluster", "server"]);
        let path = file.path.display();
        outln!("{path} has the current context {name} for {server}{}", previous.unwrap_or_default());

        if reachable.is_none() {
            let port = address.rsplit(':').next().unwrap_or_default();
            eprintln!(
                "warning: this machine does not reach the API at {}. Open that port, or run `ssh -N -L \
                 {port}:127.0.0.1:{port} {host}` and `kubectl config set-cluster {name} --server https://127.0.0.1:{port}`",
                addresses.join(" or ")
            );
        } else if reachable.as_ref() != addresses.first() {
            eprintln!("warning: this machine does not reach the API at {}", addresses[0]);
        }

        let default = Api::load(&skiff_client::ConfigSource { no_plugins: true, ..Default::default() });
        if !default.is_ok_and(|default| default.ca == api.ca) {
            outln!("to use it, run: export KUBECONFIG={path}");
        }
        Ok(())
    }

    /// Changes the entries that lead to the API of `api` at its present address.
    pub fn redirect(&self, api: &Api, address: &str) -> anyhow::Result<()> {
        let path = self.edit_clusters(api, &|cluster| {
            cluster["server"] = format!("https://{address}").into();
            ServerList { aliases: vec![address.into()], ..ServerList::of(cluster) }.write_to(cluster);
        })?;

        let path = path.context("the kubeconfig has no entry that this command can change")?;
        outln!("{} now has the address https://{address}", path.display());
        Ok(())
    }

    /// Returns the file with the entries for `api`, if there is one.
    fn edit_clusters(&self, api: &Api, edit: &(dyn Fn(&mut Value) + Sync)) -> anyhow::Result<Option<&Path>> {
        let is_affected =
            |entry: &Value| has_ca(entry, &api.ca) && entry["cluster"]["server"] == format!("https://{}", api.host());
        let change = |config: &mut Value| {
            let entries = config.get_mut("clusters").and_then(Value::as_array_mut).into_iter().flatten();
            for entry in entries.filter(|entry| is_affected(entry)) {
                edit(&mut entry["cluster"]);
            }
        };

        let mut files = self.files.iter();
        let file = files.find(|(_, config)| meta::list_at(config, &["clusters"]).iter().any(is_affected));
        let Some((file, _)) = file else { return Ok(None) };
        user_kubeconfig::edit(file, change)?;
        Ok(Some(&file.path))
    }

    /// Removes the contexts that [`UserConfig::save`] has added for a cluster that no longer exists.
    pub fn forget(&self, ca: &str) -> anyhow::Result<()> {
        for (file, config) in &self.files {
            for name in own_names(config, ca) {
                user_kubeconfig::remove(file, name)?;
                outln!("removed the context {name} from {}", file.path.display());
            }
        }
        Ok(())
    }
}

/// Updates the list of servers in the kubeconfig after the members have changed. A failure is only a warning.
pub async fn update_servers(api: &Api, explicit: Option<&Path>) {
    let update = async {
        let list = ServerList { servers: api.addresses().await?.servers, aliases: vec![api.host().into()] };
        let edit = |cluster: &mut Value| {
            if ServerList::of(cluster).servers != list.servers {
                list.write_to(cluster);
            }
        };
        UserConfig::open(explicit)?.edit_clusters(api, &edit).map(drop)
    };

    if let Err(error) = update.await {
        eprintln!("warning: cannot update the list of servers in your kubeconfig: {error:#}");
    }
}

/// The first address at which the API responds with a certificate that covers it. All are tried at once.
pub async fn first_responding(api: &Api, addresses: &[String]) -> Option<String> {
    let probe = |address: &String| {
        let api = api.at(address.clone());
        async move {
            let response = tokio::time::timeout(PROBE_TIMEOUT, api.get("/version")).await;
            matches!(response, Ok(Ok(_))).then(|| api.host().to_owned())
        }
    };
    let probes: FuturesOrdered<_> = addresses.iter().map(probe).collect();
    probes.filter_map(std::future::ready).next().await
}

fn has_ca(cluster: &Value, ca: &str) -> bool {
    let pem = base64::decode(meta::str_at(cluster, &["cluster", "certificate-authority-data"]));
    pem.is_some_and(|pem| is_same_cluster(&String::from_utf8_lossy(&pem), ca))
}

/// The contexts of a cluster whose three entries have one name.
fn own_names<'c>(config: &'c Value, ca: &str) -> Vec<&'c str> {
    let clusters = meta::list_at(config, &["clusters"]).iter().filter(|cluster| has_ca(cluster, ca));
    let is_own = |name: &&str| {
        let context = find(config, "contexts", name).map(|entry| &entry["context"]);
        context.is_some_and(|context| context["cluster"] == *name && context["user"] == *name)
    };
    clusters.filter_map(|cluster| cluster["name"].as_str()).filter(is_own).collect()
}

fn choose_name(configs: &[&Value], requested: Option<&str>, ca: Option<&str>) -> anyhow::Result<String> {
    let own: Vec<_> = configs.iter().flat_map(|config| ca.map(|ca| own_names(config, ca))).flatten().collect();
    let is_free =
        |name: &str| configs.iter().all(|config| LISTS.iter().all(|(list, _)| find(config, list, name).is_none()));

    if let Some(name) = requested {
        ensure!(
            own.contains(&name) || is_free(name),
            "your kubeconfig already uses the name {name}; choose another --context"
        );
        return Ok(name.to_owned());
    }

    let numbered = (2..u32::MAX).map(|number| format!("{DEFAULT_CONTEXT}-{number}"));
    let free = std::iter::once(DEFAULT_CONTEXT.to_owned()).chain(numbered).find(|name| is_free(name));
    own.first().map(|name| (*name).to_owned()).or(free).context("no name is free; pass --context")
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_context_replaces_only_entries_of_its_own_cluster() {
        let pem = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        let own = pem("AAAA");
        let other = pem("BBBB");
        let config = json!({
            "clusters": [{"name": "skiff", "cluster": {"certificate-authority-data": base64::encode(own.as_bytes())}}],
            "contexts": [{"name": "skiff", "context": {"cluster": "skiff", "user": "skiff"}}],
            "users": [{"name": "skiff"}, {"name": "skiff-2"}],
        });

        for (requested, ca, expected) in [
            (None, Some(&own), Some("skiff")),
            (None, Some(&other), Some("skiff-3")),
            (None, None, Some("skiff-3")),
            (Some("home"), None, Some("home")),
            (Some("skiff"), Some(&own), Some("skiff")),
            (Some("skiff"), Some(&other), None),
            (Some("skiff-2"), Some(&own), None),
        ] {
            let name = choose_name(&[&config], requested, ca.map(String::as_str)).ok();
            assert_eq!(name.as_deref(), expected, "{requested:?}");
        }
    }
}
