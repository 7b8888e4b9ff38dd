//! The list of all controllers.

use crate::controller::Controller;
use crate::{
    accounts, autoscaler, credentials, cronjob, daemonset, deployment, devices, disruption, endpoints, ephemeral,
    events, garbage, job,
};
use crate::{external, namespaces, nodes, podgc, protection, quota, replicaset, roles, statefulset, tokens, volumes};

/// All built-in controllers.
pub const CONTROLLERS: &[&dyn Controller] = &[
    &nodes::Nodes,
    &nodes::Subnets,
    &nodes::Leases,
    &endpoints::ServiceEndpoints,
    &endpoints::Mirrors,
    &replicaset::ReplicaSets,
    &replicaset::ReplicationControllers,
    &crate::moves::Moves,
    &deployment::Deployments,
    &statefulset::StatefulSets,
    &daemonset::DaemonSets,
    &job::Jobs,
    &job::Strays,
    &cronjob::CronJobs,
    &autoscaler::Autoscalers,
    &volumes::Volumes,
    &ephemeral::Ephemeral,
    &protection::Protection,
    &external::LoadBalancers,
    &external::Ingresses,
    &external::Gateways,
    &crate::network_policies::NetworkPolicies,
    &podgc::OrphanedPods,
    &podgc::FinishedPods,
    &garbage::GarbageCollector,
    &namespaces::Namespaces,
    &accounts::Accounts,
    &roles::Roles,
    &quota::Quota,
    &disruption::Disruption,
    &events::Events,
    &tokens::Tokens,
    &credentials::Credentials,
    &devices::Templates,
    &devices::Claims,
];
