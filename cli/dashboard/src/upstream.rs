//! Tracks an API server that is up, and moves to another server of the cluster when it fails.
//!
//! A machine that loses power closes no connection, so a probe detects the failure, and requests in flight are then
//! cancelled.

use futures_util::future::{FutureExt as _, select_ok};
use skiff_client::Api;
use skiff_json::{Value, json};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const PROBE_PERIOD: Duration = Duration::from_millis(500);
/// How long the current server may take to respond before the others are probed too.
const HEAD_START: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const DISCOVERY_PERIOD: Duration = Duration::from_secs(5);
const RENEWAL_PERIOD: Duration = Duration::from_secs(2);
const MAX_RENEWAL_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Connection {
    api: Api,
    /// The server that the kubeconfig names.
    origin: String,
    /// Why no server is ready.
    problem: Option<String>,
    /// Increases when open connections must be considered dead.
    generation: u64,
}

impl Connection {
    pub(crate) fn summary(&self) -> Value {
        json!({"server": self.api.host(), "namespace": self.api.namespace, "problem": self.problem})
    }
}

/// The cluster behind the dashboard.
#[derive(Clone)]
pub struct Upstream(pub(crate) watch::Sender<Connection>);

impl Upstream {
    pub(crate) fn new(api: Api) -> Upstream {
        Upstream(watch::Sender::new(Connection { origin: api.host().to_owned(), api, problem: None, generation: 0 }))
    }

    /// A client with the user's credentials for the current server.
    pub fn api(&self) -> Api {
        self.0.borrow().api.clone()
    }

    /// Returns when the server that is current now has failed.
    pub(crate) fn lost(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.0.subscribe();
        let generation = changes.borrow().generation;
        async move { drop(changes.wait_for(|connection| connection.generation != generation).await) }
    }

    /// Loads the credentials again whenever the server rejects them, as it does when a token expires.
    pub(crate) async fn renew_credentials(self, load: impl Fn() -> anyhow::Result<Api> + Clone + Send + 'static) {
        let origin = self.origin();
        let ca = self.api().ca;
        let mut delay = RENEWAL_PERIOD;

        loop {
            sleep(delay).await;
            let response = timeout(PROBE_TIMEOUT, self.api().send("GET", "/api", "", Default::default())).await;
            let is_unauthorized =
                response.is_ok_and(|response| response.is_ok_and(|response| response.status() == 401));
            if !is_unauthorized {
                delay = RENEWAL_PERIOD;
                continue;
            }

            // An exec plugin may prompt for a login each time.
            delay = (delay * 2).min(MAX_RENEWAL_PERIOD);
            // The kubeconfig's current context may have changed, and another cluster's credentials must not be sent.
            if let Ok(Ok(api)) = tokio::task::spawn_blocking(load.clone()).await
                && (api.host(), &api.ca) == (origin.as_str(), &ca)
            {
                self.0.send_modify(|connection| connection.api = api.at(connection.api.host().to_owned()));
            }
        }
    }

    fn origin(&self) -> String {
        self.0.borrow().origin.clone()
    }

    pub(crate) async fn monitor(self) {
        let origin = self.origin();
        let hosts = watch::Sender::new(vec![origin.clone()]);

        let discover = async {
            loop {
                if let Ok(Some(discovered)) = timeout(PROBE_TIMEOUT, servers(&self.api())).await {
                    hosts.send_replace(discovered.into_iter().chain([origin.clone()]).collect());
                }
                sleep(DISCOVERY_PERIOD).await;
            }
        };

        let check = async {
            loop {
                let hosts = hosts.borrow().clone();
                self.check(hosts).await;
                sleep(PROBE_PERIOD).await;
            }
        };

        tokio::join!(discover, check);
    }

    async fn check(&self, mut hosts: Vec<String>) {
        let current = self.api();
        hosts.retain(|host| host != current.host());

        let outcome = std::sync::OnceLock::new();
        let probe_current = async {
            let result = probe(&current).await;
            let _ = outcome.set(result.as_ref().map(|_| ()).map_err(|error| format!("{error:#}")));
            result.is_ok_and(|is_ready| is_ready).then(|| current.clone()).ok_or(())
        };
        let others = hosts.into_iter().map(|host| current.at(host)).map(|api| async move {
            sleep(HEAD_START).await;
            probe(&api).await.is_ok_and(|is_ready| is_ready).then_some(api).ok_or(())
        });
        let ready =
            select_ok(others.map(|other| other.boxed()).chain([probe_current.boxed()])).await.map(|(api, _)| api);

        let host = ready.as_ref().unwrap_or(&current).host();
        let (problem, is_lost) = match (&ready, outcome.get()) {
            (Ok(_), _) => (None, host != current.host()),
            (Err(()), Some(Err(error))) => (Some(error.clone()), true),
            (Err(()), _) => (Some("the server is not ready; it may have lost quorum".into()), false),
        };

        self.0.send_if_modified(|connection| {
            let has_changed = is_lost || connection.problem != problem;
            connection.generation += u64::from(is_lost);
            connection.api = connection.api.at(host.to_owned());
            connection.problem = problem;
            has_changed
        });
    }
}

/// Whether a server is ready. A 401 or 403 counts as ready, so that the page shows that error instead.
async fn probe(api: &Api) -> anyhow::Result<bool> {
    let response = timeout(PROBE_TIMEOUT, api.send("GET", "/readyz", "", Default::default())).await;
    let response = response.map_err(|_| anyhow::anyhow!("the API at {} does not respond", api.host()))??;
    Ok(!response.status().is_server_error())
}

/// The addresses of the cluster's servers, if the user may read the members or the `kubernetes` Service's endpoints.
async fn servers(api: &Api) -> Option<Vec<String>> {
    if let Ok(members) = api.members().await {
        return Some(members.into_iter().map(|member| member.api_addr).collect());
    }
    let slice = api.get("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes").await.ok()?;
    let port = u16::try_from(slice["ports"][0]["port"].as_u64()?).ok()?;
    let ips = slice["endpoints"].as_array()?.iter().filter_map(|entry| entry["addresses"][0].as_str()?.parse().ok());
    Some(ips.map(|ip| std::net::SocketAddr::new(ip, port).to_string()).collect())
}
