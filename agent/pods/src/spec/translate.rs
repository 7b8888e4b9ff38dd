//! Translates a pod object to the runtime's pod and container specs.

use crate::spec::admit::has_user_namespace;
use crate::spec::budget::Budget;
use crate::spec::resources::{NodeCapacity, container_resources, oom_score_adj, pod_resources, qos_class};
use crate::spec::{docker, ulimits};
use crate::traits::{EnsuredImage, HostPort, PodIdentity};
use crate::volumes::mount_options;
use crate::volumes::{ResolvedVolume, VolumeContent};
use k8s_openapi::api::core::v1::{Container, Pod, SecurityContext};
use skiff_routes::builds::IDLE_IMAGE;
use skiff_runtime::spec::merge_env;
use skiff_runtime::{ContainerSpec, Device, ImageConfig, LogSpec, Mount, PodSpec, Resources, Security};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The pod's namespace, name and UID.
pub fn identity(pod: &Pod) -> PodIdentity {
    let or_empty = |text: &Option<String>| text.clone().unwrap_or_default();
    PodIdentity {
        namespace: or_empty(&pod.metadata.namespace),
        name: or_empty(&pod.metadata.name),
        uid: or_empty(&pod.metadata.uid),
    }
}

/// Builds the runtime's pod spec.
///
/// `pids_max` limits the processes and threads of all containers; 0 for no limit.
pub fn pod_spec(pod: &Pod, hostname: &str, volumes: &[ResolvedVolume], pids_max: u64) -> PodSpec {
    let id = identity(pod);
    let spec = pod.spec.as_ref();
    let flag = |flag: Option<bool>| flag.unwrap_or(false);
    let sysctls = spec
        .and_then(|spec| spec.security_context.as_ref())
        .and_then(|context| context.sysctls.clone())
        .unwrap_or_default();

    PodSpec {
        id: id.uid,
        name: format!("{}/{}", id.namespace, id.name),
        hostname: hostname.to_owned(),
        host_network: spec.is_some_and(|spec| flag(spec.host_network)),
        host_pid: spec.is_some_and(|spec| flag(spec.host_pid)),
        host_ipc: spec.is_some_and(|spec| flag(spec.host_ipc)),
        share_process_namespace: spec.is_some_and(|spec| flag(spec.share_process_namespace)),
        sysctls: sysctls.into_iter().map(|sysctl| (sysctl.name, sysctl.value)).collect(),
        tmpfs: volumes.iter().filter_map(|volume| volume.tmpfs.clone()).collect(),
        shared: volumes.iter().filter(|volume| is_shared(pod, volume)).map(|volume| volume.path.clone()).collect(),
        // As with the kubelet, Guaranteed pods are siblings of the other two QoS cgroups.
        class: Some(qos_class(pod)).filter(|class| *class != "Guaranteed").unwrap_or_default().to_lowercase(),
        resources: Resources { pids: pids_max, ..pod_resources(pod) },
        leased: false,
        ..PodSpec::default()
    }
}

/// Whether containers propagate mounts to each other in an ephemeral volume. On the host, such a mount would outlive
/// the pod, and its files would be deleted with the volume.
fn is_shared(pod: &Pod, volume: &ResolvedVolume) -> bool {
    let containers =
        pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    volume.is_ephemeral()
        && mounts.any(|mount| mount.name == volume.name && mount.mount_propagation.as_deref() == Some("Bidirectional"))
}

/// The pod's host ports.
pub fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let containers =
        pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let ports = containers.flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            Some(HostPort {
                host_port: u16::try_from(port.host_port?).ok().filter(|port| *port > 0)?,
                host_ip: port.host_ip.clone().unwrap_or_default(),
                container_port: u16::try_from(port.container_port).ok()?,
                protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
            })
        })
        .collect()
}

/// A pod's directories.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodPaths {
    /// Hosts, resolver, termination messages, volumes, the record.
    pub dir: PathBuf,
    /// `CONTAINER/ATTEMPT.log`.
    pub logs: PathBuf,
}

impl PodPaths {
    /// Derives the paths from the agent's directories.
    pub fn new(root: &Path, logs: &Path, pod: &PodIdentity) -> PodPaths {
        PodPaths { dir: root.join(&pod.uid), logs: logs.join(format!("{}_{}_{}", pod.namespace, pod.name, pod.uid)) }
    }

    /// One instance's log.
    pub fn log(&self, container: &str, attempt: u32) -> PathBuf {
        self.logs.join(container).join(format!("{attempt}.log"))
    }

    /// One instance's termination message.
    pub fn termination(&self, container: &str, attempt: u32) -> PathBuf {
        self.dir.join("messages").join(container_id(container, attempt))
    }

    /// The directory of the pod's volumes.
    pub fn volumes(&self) -> PathBuf {
        self.dir.join("volumes")
    }
}

/// The inputs for a container spec.
pub struct ContainerInputs<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    /// The instance number.
    pub attempt: u32,
    pub image: &'a EnsuredImage,
    pub env: &'a [(String, String)],
    pub volumes: &'a [ResolvedVolume],
    pub paths: &'a PodPaths,
    /// For OOM scores.
    pub node: NodeCapacity,
    /// No seccomp profile means `RuntimeDefault`, not `Unconfined`.
    pub seccomp_default: bool,
}

impl ContainerInputs<'_> {
    /// Builds the runtime's container spec.
    pub fn spec(&self) -> Result<ContainerSpec, String> {
        let container = self.container;
        let image = &self.image.config;

        let variables: BTreeMap<&str, &str> =
            self.env.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let budget = Budget::of_container("the command, arguments and subPathExpr", self.pod);
        let expanded = |argv: &[String]| -> Result<Vec<String>, String> {
            argv.iter().map(|arg| budget.expand(arg, |name| variables.get(name).copied())).collect()
        };

        let command = container.command.as_deref().filter(|argv| !argv.is_empty());
        let args = container.args.as_deref().filter(|argv| !argv.is_empty());
        let argv = match (command, args) {
            (Some(command), args) => [expanded(command)?, expanded(args.unwrap_or_default())?].concat(),
            (None, Some(args)) => [image.entrypoint.clone(), expanded(args)?].concat(),
            (None, None) => [image.entrypoint.clone(), image.cmd.clone()].concat(),
        };
        if argv.is_empty() {
            return Err("no command specified".into());
        }

        let env = merge_env(image.env_pairs().into_iter().chain(self.env.iter().cloned()));
        Ok(ContainerSpec {
            id: container_id(&container.name, self.attempt),
            name: container.name.clone(),
            image: self.image.id.clone(),
            is_idle: container.image.as_deref() == Some(IDLE_IMAGE),
            layers: Vec::new(),
            args: argv,
            env,
            cwd: container
                .working_dir
                .clone()
                .filter(|dir| !dir.is_empty())
                .unwrap_or_else(|| image.working_dir.clone()),
            mounts: self.mounts(&variables, &budget)?,
            devices: self.volume_devices()?,
            hooks: Vec::new(),
            volumes_in_layer: docker::keeps_files(self.pod),
            resources: container_resources(container),
            security: security(self.pod, container, image, self.seccomp_default)?,
            tty: container.tty.unwrap_or(false),
            stdin: container.stdin.unwrap_or(false),
            stdin_once: container.stdin_once.unwrap_or(false),
            log: Some(LogSpec::at(self.paths.log(&container.name, self.attempt))),
            oom_score_adj: oom_score_adj(self.pod, container, self.node),
            rlimits: ulimits::of_container(self.pod, container)?,
            stop_signal: stop_signal(container, image),
            processes_of: String::new(),
            labels: BTreeMap::new(),
        })
    }

    fn volume_devices(&self) -> Result<Vec<Device>, String> {
        let is_privileged =
            self.container.security_context.as_ref().and_then(|context| context.privileged) == Some(true);
        let devices = self.container.volume_devices.iter().flatten().map(|volume_device| {
            let name = &volume_device.name;
            let target = volume_device.device_path.clone();
            let volume = self.volumes.iter().find(|volume| volume.name == *name && volume.is_device());
            let volume = volume
                .ok_or_else(|| format!("volume {name} has volumeMode Filesystem, but is specified in volumeDevices"))?;

            if is_privileged && target.starts_with("/dev/") {
                return Err(format!(
                    "a privileged container uses the node's /dev: give {name} a devicePath outside it"
                ));
            }
            Ok(Device { source: volume.path.clone(), target, read: true, write: !volume.read_only })
        });
        devices.collect()
    }

    fn mounts(&self, env: &BTreeMap<&str, &str>, budget: &Budget) -> Result<Vec<Mount>, String> {
        let is_privileged =
            self.container.security_context.as_ref().and_then(|context| context.privileged).unwrap_or(false);
        let mut mounts = Vec::new();
        for volume_mount in self.container.volume_mounts.iter().flatten() {
            let volume = self.volumes.iter().find(|volume| volume.name == volume_mount.name);
            let volume =
                volume.ok_or_else(|| format!("the volume mount {:?} names no volume of the pod", volume_mount.name))?;
            if volume.is_device() {
                return Err(format!(
                    "volume {} has volumeMode Block, but is specified in volumeMounts",
                    volume_mount.name
                ));
            }

            let sub_path = match volume_mount.sub_path_expr.as_deref().filter(|text| !text.is_empty()) {
                Some(text) => budget.expand(text, |name| env.get(name).copied())?,
                None => volume_mount.sub_path.clone().unwrap_or_default(),
            };
            if sub_path.starts_with('/') || sub_path.split('/').any(|part| part == "..") {
                return Err(format!("subPath {sub_path:?} must be relative and without '..'"));
            }

            let is_bidirectional = volume_mount.mount_propagation.as_deref() == Some("Bidirectional");
            if is_bidirectional && (!is_privileged || (volume.is_ephemeral() && !is_shared(self.pod, volume))) {
                return Err(format!(
                    "mountPropagation Bidirectional of {:?} is for privileged containers, and cannot be added to a pod's own volume later",
                    volume_mount.name
                ));
            }

            let image = match &volume.content {
                VolumeContent::Image(id) => id.clone(),
                _ => String::new(),
            };
            let mut mount = Mount {
                source: volume.path.clone(),
                no_exec: !image.is_empty(),
                image,
                sub_path,
                target: volume_mount.mount_path.clone(),
                read_only: volume_mount.read_only.unwrap_or(false)
                    || volume.read_only
                    || volume.content == VolumeContent::Files,
                recursive_read_only: matches!(
                    volume_mount.recursive_read_only.as_deref(),
                    Some("Enabled" | "IfPossible")
                ),
                host_to_container: volume_mount.mount_propagation.as_deref() == Some("HostToContainer"),
                bidirectional: is_bidirectional,
                devices: is_privileged && matches!(volume.content, VolumeContent::Host(_) | VolumeContent::Local(_)),
                default_devices: matches!(
                    volume.content,
                    VolumeContent::Empty | VolumeContent::Persistent | VolumeContent::Host(_)
                ),
                ..Mount::default()
            };
            mount_options::apply(&volume.options, &mut mount);
            mounts.push(mount);
        }

        // Parent mounts must precede nested ones.
        mounts.sort_by_key(|mount| mount.target.split('/').filter(|part| !part.is_empty()).count());
        Ok(self.with_managed_files(mounts))
    }

    fn with_managed_files(&self, mut mounts: Vec<Mount>) -> Vec<Mount> {
        let message = self.container.termination_message_path.clone().filter(|path| !path.is_empty());
        let message = message.unwrap_or_else(|| "/dev/termination-log".into());
        let files = [
            (self.paths.dir.join("hosts"), "/etc/hosts".to_owned()),
            (self.paths.dir.join("hostname"), "/etc/hostname".to_owned()),
            (self.paths.dir.join("resolv.conf"), "/etc/resolv.conf".to_owned()),
            (self.paths.termination(&self.container.name, self.attempt), message),
        ];

        for (source, target) in files {
            if !mounts.iter().any(|mount| mount.target.trim_end_matches('/') == target) {
                mounts.push(Mount { source, target, ..Mount::default() });
            }
        }
        mounts
    }
}

fn security(pod: &Pod, container: &Container, image: &ImageConfig, seccomp_default: bool) -> Result<Security, String> {
    let default_context = SecurityContext::default();
    let container_context = container.security_context.as_ref().unwrap_or(&default_context);
    let pod_context = pod.spec.as_ref().and_then(|spec| spec.security_context.clone()).unwrap_or_default();

    let to_id = |id: Option<i64>| {
        id.map(|id| u32::try_from(id).map_err(|_| format!("the user or group id {id} is out of range"))).transpose()
    };
    let uid = to_id(container_context.run_as_user.or(pod_context.run_as_user))?;
    let gid = to_id(container_context.run_as_group.or(pod_context.run_as_group))?;

    let annotated =
        pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(skiff_types::keys::IMAGE_USER));
    let image_user = docker::setting(pod, skiff_compose_proto::annotations::IMAGE_USERS, &container.name)
        .unwrap_or(annotated.unwrap_or(&image.user));
    if container_context.run_as_non_root.or(pod_context.run_as_non_root) == Some(true) {
        let user = image_user.split(':').next().unwrap_or_default();
        match (uid, user.parse::<u32>()) {
            (Some(0), _) => return Err("container's runAsUser breaks non-root policy".into()),
            (Some(_), _) => {}
            (None, Ok(0)) => return Err("container has runAsNonRoot and image will run as root".into()),
            (None, Ok(_)) => {}
            (None, Err(_)) if user.is_empty() => {
                return Err("container has runAsNonRoot and image will run as root".into());
            }
            (None, Err(_)) => {
                return Err(format!(
                    "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root"
                ));
            }
        }
    }

    let mut groups = Vec::new();
    for group in pod_context.supplemental_groups.iter().flatten().copied().chain(pod_context.fs_group) {
        groups.extend(to_id(Some(group))?);
    }

    let seccomp = container_context.seccomp_profile.as_ref().or(pod_context.seccomp_profile.as_ref());
    let capabilities = container_context.capabilities.clone().unwrap_or_default();
    let privileged = container_context.privileged.unwrap_or(false);
    Ok(Security {
        user: image_user.to_owned(),
        uid,
        gid,
        groups,
        strict_groups: pod_context.supplemental_groups_policy.as_deref() == Some("Strict"),
        privileged,
        no_new_privileges: container_context.allow_privilege_escalation == Some(false) && !privileged,
        read_only_root: container_context.read_only_root_filesystem.unwrap_or(false),
        add_capabilities: capabilities.add.unwrap_or_default(),
        drop_capabilities: capabilities.drop.unwrap_or_default(),
        seccomp_unconfined: seccomp.map_or(!seccomp_default, |profile| profile.type_ == "Unconfined"),
        // The caller loads the profile from its file.
        seccomp_profile: None,
        apparmor_profile: None,
        // Without a user namespace, this would expose the host.
        unmasked_proc: container_context.proc_mount.as_deref() == Some("Unmasked") && has_user_namespace(pod),
    })
}

/// The stop signal from the container spec, or else from the image.
pub fn stop_signal(container: &Container, image: &ImageConfig) -> i32 {
    let container_signal = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.as_deref());
    signal_number(container_signal.unwrap_or(&image.stop_signal))
}

/// `SIGQUIT`, `QUIT`, `SIGRTMIN+3` or `3`; anything else is SIGTERM.
fn signal_number(text: &str) -> i32 {
    skiff_base::signal::signal_number(text).unwrap_or(libc::SIGTERM)
}

/// The runtime's id of an instance.
pub fn container_id(name: &str, attempt: u32) -> String {
    format!("{name}-{attempt}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn spec(
        pod_security: skiff_json::Value,
        container: skiff_json::Value,
        user: &str,
    ) -> Result<ContainerSpec, String> {
        let mut container = container;
        container["name"] = json!("c");
        let pod: Pod = skiff_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [container], "securityContext": pod_security}}))
        .unwrap();
        let config = ImageConfig {
            user: user.into(),
            entrypoint: vec!["entry".into()],
            cmd: vec!["cmd".into()],
            env: vec!["A=image".into(), "B=image".into()],
            stop_signal: "SIGQUIT".into(),
            ..ImageConfig::default()
        };
        let image =
            EnsuredImage { id: "sha256:0".into(), image_ref: String::new(), config, present: true, size_bytes: 0 };
        let volume = ResolvedVolume {
            name: "v".into(),
            options: Vec::new(),
            path: "/v".into(),
            tmpfs: None,
            content: VolumeContent::Empty,
            read_only: false,
        };
        let paths = PodPaths::new(Path::new("/r"), Path::new("/l"), &identity(&pod));
        let env = [("A".to_owned(), "own".to_owned())];
        let container = &pod.spec.as_ref().unwrap().containers[0];
        ContainerInputs {
            pod: &pod,
            container,
            attempt: 2,
            image: &image,
            env: &env,
            volumes: &[volume],
            paths: &paths,
            node: NodeCapacity::default(),
            seccomp_default: false,
        }
        .spec()
    }

    #[test]
    fn command_and_args_override_the_image() {
        let check = |container: skiff_json::Value, expected: &[&str]| {
            let actual = spec(json!({}), container, "").unwrap();
            assert_eq!(actual.args, expected);
            assert_eq!(actual.env[0].1, "own");
            assert_eq!((actual.stop_signal, actual.id.as_str()), (libc::SIGQUIT, "c-2"));
            assert_eq!(actual.log.unwrap().path, PathBuf::from("/l/n_p_u/c/2.log"));
        };

        check(json!({}), &["entry", "cmd"]);
        check(json!({"args": ["x"]}), &["entry", "x"]);
        check(json!({"command": ["sh"]}), &["sh"]);
        check(json!({"command": ["sh", "$(A)"], "args": ["$(B)", "$$(A)"]}), &["sh", "own", "$(B)", "$(A)"]);
    }

    #[test]
    fn user_follows_the_security_context() {
        for (pod, container, user, expected) in [
            (json!({}), json!({}), "", Ok(None)),
            (json!({"runAsUser": 5}), json!({}), "", Ok(Some(5))),
            (json!({"runAsUser": 5}), json!({"runAsUser": 6}), "", Ok(Some(6))),
            (json!({"runAsNonRoot": true}), json!({}), "", Err("will run as root")),
            (json!({"runAsNonRoot": true}), json!({}), "web", Err("non-numeric user (web)")),
            (json!({"runAsNonRoot": true}), json!({}), "1000:0", Ok(None)),
            (json!({"runAsNonRoot": true}), json!({"runAsUser": 0}), "", Err("breaks non-root")),
            (json!({"runAsUser": -1}), json!({}), "", Err("out of range")),
        ] {
            let actual = spec(pod, json!({ "securityContext": container }), user).map(|spec| spec.security.uid);
            match expected {
                Ok(uid) => assert_eq!(actual, Ok(uid)),
                Err(part) => assert!(actual.as_ref().is_err_and(|error| error.contains(part)), "{actual:?}"),
            }
        }
    }

    #[test]
    fn parents_are_mounted_first() {
        let container = json!({"volumeMounts": [{"name": "v", "mountPath": "/a/b", "subPathExpr": "$(A)"}, {"name": "v", "mountPath": "/a", "readOnly": true}]});
        let actual = spec(json!({}), container, "").unwrap().mounts;
        let targets: Vec<_> = actual.iter().map(|mount| mount.target.as_str()).collect();

        assert_eq!(targets, ["/a", "/a/b", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf", "/dev/termination-log"]);
        assert_eq!((actual[0].read_only, actual[1].sub_path.as_str()), (true, "own"));
        assert!(spec(json!({}), json!({"volumeMounts": [{"name": "no", "mountPath": "/a"}]}), "").is_err());
        assert!(
            spec(json!({}), json!({"volumeMounts": [{"name": "v", "mountPath": "/a", "subPath": "../x"}]}), "")
                .is_err()
        );
    }

    #[test]
    fn stop_signal_is_parsed_by_name_or_number() {
        for (text, expected) in
            [("", 15), ("SIGUSR1", 10), ("usr1", 10), ("9", 9), ("SIGRTMIN+3", 37), ("0", 15), ("junk", 15)]
        {
            assert_eq!(signal_number(text), expected, "{text}");
        }
    }

    #[test]
    fn no_seccomp_profile_is_unconfined_unless_the_node_has_a_default() {
        let check = |kind: Option<&str>, expected: [bool; 2]| {
            let profile = kind.map(|kind| json!({"type": kind}));
            let container = skiff_json::from_value(json!({"securityContext": {"seccompProfile": profile}})).unwrap();
            let unconfined = |default| {
                security(&Pod::default(), &container, &ImageConfig::default(), default).unwrap().seccomp_unconfined
            };

            assert_eq!([false, true].map(unconfined), expected, "{kind:?}");
        };

        check(None, [true, false]);
        check(Some("RuntimeDefault"), [false, false]);
        check(Some("Unconfined"), [true, true]);
    }
}
