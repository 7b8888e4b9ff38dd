//! The pod manager's configuration, and its access to the node's network, volumes, images and servers.

use crate::context::Agent;
use crate::flags::options::Options;
use crate::link::Link;
use crate::network::cni;
use crate::pods::images;
use crate::requests;
use futures_util::future::BoxFuture;
use skiff_network::cni::CniPlugins;
use skiff_network::{Network, PodNetworkOptions};
use skiff_pods::{
    HostPort, NodeCapacity, NodeError, PodIdentity, PodNetwork, PodsConfig, PodsDeps, TokenRequest, TokenSource, VarLog,
};
use skiff_proto::fleet as pb;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// Builds the pod manager's configuration from node options and cluster settings.
pub fn config(agent: &Agent, capacity: NodeCapacity) -> PodsConfig {
    let Agent { options, welcome, node_ips, .. } = agent;
    PodsConfig {
        root_dir: options.data_dir.join("agent/pods"),
        volumes_dir: options.data_dir.join("agent/volumes"),
        trash_retention: options.settings.volume_trash_retention,
        seccomp_dir: options.data_dir.join("agent/seccomp"),
        user_ranges: "/run/skiff-user-ranges".into(),
        cdi_dirs: options.settings.cdi_spec_dir.clone(),
        log_dir: options.data_dir.join("logs"),
        var_log: var_log(options),
        kept_logs: options.settings.kept_logs(options.data_dir.join("agent/kept-logs")),
        exposes_volumes: true,
        node_name: options.node.clone(),
        host_ips: node_ips.iter().map(ToString::to_string).collect(),
        cluster_dns: vec![welcome.cluster_dns.clone()],
        cluster_domain: welcome.cluster_domain.clone(),
        capacity,
        max_pods: options.settings.max_pods,
        pod_pids_max: options.pod_pids_limit,
        bounds: options.settings.container_defaults(),
        allowed_unsafe_sysctls: options.allowed_unsafe_sysctls.clone(),
        build_dir: Some("/var/lib/skiff/build".into()),
        pressure: options.pressure.clone(),
    }
}

/// The host's `/var/log` belongs to the node with the default cgroup, of which a host has only one.
fn var_log(options: &Options) -> VarLog {
    let within = |path| std::path::absolute(options.data_dir.join(path)).unwrap_or_default();
    match options.cgroup.trim_start_matches('/') {
        "skiff" => VarLog::Host("/var/log".into()),
        _ => VarLog::Private { dir: within("agent/log"), pods: within("logs") },
    }
}

pub fn dependencies(agent: &Agent) -> anyhow::Result<PodsDeps> {
    let Agent { options, link, runtime, mounts, .. } = agent;
    Ok(PodsDeps {
        runtime: runtime.clone(),
        classes: Arc::new(requests::ApiRuntimeClasses(link.clone())),
        node: Arc::new(requests::ApiNodeSource(link.clone(), agent.options.node.clone())),
        devices: agent.devices.clone(),
        claims: skiff_devices::ClaimManager::open(link.dir().join("claims.json"), mounts.clone()),
        network: Arc::new(PodLinks(agent.network.clone(), cni::open(agent)?)),
        mounts: mounts.clone(),
        tokens: Arc::new(ServerTokenSource(link.clone())),
        images: Arc::new(images::ClusterImages::new(runtime.images().clone(), link.clone(), options.node.clone())),
        lease: link.lease(),
    })
}

/// Sets up pod interfaces, directly or through CNI plugins.
struct PodLinks(Network, Option<Arc<CniPlugins>>);

impl PodNetwork for PodLinks {
    fn attach(
        &self,
        pod: PodIdentity,
        netns: PathBuf,
        ports: Vec<HostPort>,
        [ingress_bandwidth, egress_bandwidth]: [Option<u64>; 2],
    ) -> BoxFuture<'static, Result<Vec<IpAddr>, NodeError>> {
        let network = self.0.clone();
        let plugins = self.1.clone();
        Box::pin(async move {
            let host_ports = ports
                .into_iter()
                .filter_map(|port| {
                    Some(skiff_network::HostPort {
                        host_ip: port.host_ip.parse().ok(),
                        host_port: port.host_port,
                        container_port: port.container_port,
                        protocol: skiff_network::Protocol::from_name(Some(&port.protocol))?,
                    })
                })
                .collect();
            let options = PodNetworkOptions { host_ports, ingress_bandwidth, egress_bandwidth };

            let attached = match plugins {
                Some(plugins) => plugins.attach([&pod.namespace, &pod.name, &pod.uid], &netns, options).await,
                None => network.attach(&pod.uid, &netns, options).await,
            };
            attached.map_err(|error| NodeError::Attach(format!("{error:#}")))
        })
    }

    fn add_docker_resolver(
        &self,
        netns: PathBuf,
        pod_ip: IpAddr,
        dns_ip: IpAddr,
    ) -> BoxFuture<'static, Result<(), NodeError>> {
        Box::pin(async move {
            let added = tokio::task::spawn_blocking(move || skiff_network::add_docker_resolver(&netns, pod_ip, dns_ip));
            let added = added.await.map_err(|error| NodeError::AddDockerResolver(error.to_string()))?;
            let socket = added.map_err(|error| NodeError::AddDockerResolver(format!("{error:#}")))?;
            tokio::task::spawn_blocking(move || drop(socket));
            Ok(())
        })
    }

    fn detach(&self, uid: String) -> BoxFuture<'static, Result<(), NodeError>> {
        let network = self.0.clone();
        let plugins = self.1.clone();
        Box::pin(async move {
            let detached = match plugins {
                Some(plugins) => plugins.detach(&uid).await,
                None => network.detach(&uid).await,
            };
            detached.map_err(|error| NodeError::Detach(format!("{error:#}")))
        })
    }
}

/// Requests service account tokens from the servers.
struct ServerTokenSource(Link);

impl TokenSource for ServerTokenSource {
    fn service_account_token(&self, request: TokenRequest) -> BoxFuture<'static, Result<String, NodeError>> {
        let link = self.0.clone();
        Box::pin(async move {
            link.token(pb::TokenRequest {
                id: 0,
                namespace: request.namespace,
                service_account: request.service_account,
                audience: request.audience,
                expiration_seconds: request.expiration_seconds,
                pod: request.pod_name,
                pod_uid: request.pod_uid,
            })
            .await
            .map_err(NodeError::RequestToken)
        })
    }
}
