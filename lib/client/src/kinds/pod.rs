//! Accessors for pods, pod templates and container statuses.

use k8s_openapi::api::core::v1::{
    Container, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus, Pod,
    PodCondition, PodSpec, PodTemplateSpec, Volume,
};
use skiff_failover::suspicion::SUSPECTED;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodPhase {
    Pending,
    Running,
    Succeeded,
    Failed,
    /// Also an absent or unrecognized phase.
    Unknown,
}

impl PodPhase {
    /// Whether no container will run again.
    pub fn is_terminal(self) -> bool {
        matches!(self, PodPhase::Succeeded | PodPhase::Failed)
    }
}

impl fmt::Display for PodPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

pub trait PodExt {
    fn phase(&self) -> PodPhase;
    fn condition(&self, kind: &str) -> Option<&PodCondition>;
    /// False also while its node is silent.
    fn is_ready(&self) -> bool;
    /// `None` until the pod is scheduled.
    fn node_name(&self) -> Option<&str>;
    fn container_statuses(&self) -> &[ContainerStatus];
    fn init_container_statuses(&self) -> &[ContainerStatus];
}

impl PodExt for Pod {
    fn phase(&self) -> PodPhase {
        match self.status.as_ref().and_then(|status| status.phase.as_deref()) {
            Some("Pending") => PodPhase::Pending,
            Some("Running") => PodPhase::Running,
            Some("Succeeded") => PodPhase::Succeeded,
            Some("Failed") => PodPhase::Failed,
            _ => PodPhase::Unknown,
        }
    }

    fn condition(&self, kind: &str) -> Option<&PodCondition> {
        self.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
    }

    fn is_ready(&self) -> bool {
        self.condition("Ready").is_some_and(|condition| condition.status == "True")
            && self.condition(SUSPECTED).is_none_or(|condition| condition.status == "False")
    }

    fn node_name(&self) -> Option<&str> {
        self.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
    }

    fn container_statuses(&self) -> &[ContainerStatus] {
        self.status.as_ref().and_then(|status| status.container_statuses.as_deref()).unwrap_or_default()
    }

    fn init_container_statuses(&self) -> &[ContainerStatus] {
        self.status.as_ref().and_then(|status| status.init_container_statuses.as_deref()).unwrap_or_default()
    }
}

/// The parts that pods and pod templates share.
pub trait PodSpecExt {
    fn pod_spec(&self) -> Option<&PodSpec>;

    fn containers(&self) -> &[Container] {
        self.pod_spec().map_or(&[], |spec| &spec.containers)
    }

    fn init_containers(&self) -> &[Container] {
        self.pod_spec().and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default()
    }

    fn volumes(&self) -> &[Volume] {
        self.pod_spec().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default()
    }

    /// The names of the PVCs that the volumes refer to.
    fn claim_names(&self) -> impl Iterator<Item = &str> {
        self.volumes().iter().filter_map(|volume| Some(volume.persistent_volume_claim.as_ref()?.claim_name.as_str()))
    }
}

impl PodSpecExt for Pod {
    fn pod_spec(&self) -> Option<&PodSpec> {
        self.spec.as_ref()
    }
}

impl PodSpecExt for PodTemplateSpec {
    fn pod_spec(&self) -> Option<&PodSpec> {
        self.spec.as_ref()
    }
}

pub trait ContainerStatusExt {
    fn waiting(&self) -> Option<&ContainerStateWaiting>;
    fn running(&self) -> Option<&ContainerStateRunning>;
    fn terminated(&self) -> Option<&ContainerStateTerminated>;
    /// The exit before the last restart.
    fn last_terminated(&self) -> Option<&ContainerStateTerminated>;
}

impl ContainerStatusExt for ContainerStatus {
    fn waiting(&self) -> Option<&ContainerStateWaiting> {
        self.state.as_ref()?.waiting.as_ref()
    }

    fn running(&self) -> Option<&ContainerStateRunning> {
        self.state.as_ref()?.running.as_ref()
    }

    fn terminated(&self) -> Option<&ContainerStateTerminated> {
        self.state.as_ref()?.terminated.as_ref()
    }

    fn last_terminated(&self) -> Option<&ContainerStateTerminated> {
        self.last_state.as_ref()?.terminated.as_ref()
    }
}
