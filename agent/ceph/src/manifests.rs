//! The static pods of replicated storage. They use no API object, so they start without a server.

use crate::config::{SCRIPTS, monitor_address};
use crate::paths::{DATA, PLUGIN, Paths, RUN};
use skiff_json::{Value, json};
use skiff_storage::replicated::OSD_PORTS;
use skiff_storage::spec::{Daemon, Monitor, POOL, Spec};
use skiff_volumes::KUBELET_DIR;
use std::net::IpAddr;

/// The marker that the pod [`image_check`] writes when it has passed.
pub const CHECKED: &str = "image-check";

/// The file with the key of a manager, among the data of the monitor beside it.
pub const MANAGER_KEYRING: &str = "manager.keyring";

pub struct Manifest(pub Value);

impl Manifest {
    fn new(paths: &Paths, role: &str, id: &str, image: &str, command: &[&str]) -> Manifest {
        let name = [role, id.split('-').next().unwrap_or(id)].join("-");
        let pod = Manifest(json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"namespace": "kube-system", "name": name.trim_end_matches('-'), "labels": {"app": role}},
            "spec": {
                "hostNetwork": true, "priorityClassName": "system-node-critical", "terminationGracePeriodSeconds": 10,
                "volumes": [],
                "containers": [{
                    "name": "ceph", "image": image, "imagePullPolicy": "IfNotPresent", "command": command,
                    "securityContext": {"privileged": true}, "terminationMessagePolicy": "FallbackToLogsOnError",
                    "env": [], "volumeMounts": [],
                }],
            },
        }));

        pod.with_env("IMAGE", image)
            .with_mount("config", &paths.data.join("etc").to_string_lossy(), "/etc/ceph")
            .with_mount("data", &paths.data.to_string_lossy(), DATA)
            .with_mount("run", &paths.run.to_string_lossy(), RUN)
    }

    /// A pod on the I/O path of volumes.
    fn launched(paths: &Paths, role: &str, id: &str, image: &str, command: &[&str]) -> Manifest {
        let launcher = ["python3", "-BS", &format!("{DATA}/bin/launch.py"), &format!("{RUN}/started/{id}")];
        Manifest::new(paths, role, id, image, &[&launcher, command].concat())
    }

    fn container(&mut self) -> &mut Value {
        &mut self.0["spec"]["containers"][0]
    }

    fn with_env(mut self, name: &str, value: &str) -> Manifest {
        push(&mut self.container()["env"], json!({"name": name, "value": value}));
        self
    }

    /// Mounts that the pod makes below the kubelet directory reach the node.
    fn with_mount(mut self, name: &str, host_path: &str, path: &str) -> Manifest {
        let propagation = if path.starts_with(KUBELET_DIR) { "Bidirectional" } else { "None" };
        let mount = json!({"name": name, "mountPath": path, "mountPropagation": propagation});

        push(&mut self.container()["volumeMounts"], mount);
        push(
            &mut self.0["spec"]["volumes"],
            json!({"name": name, "hostPath": {"path": host_path, "type": "DirectoryOrCreate"}}),
        );
        self
    }

    fn with_requests(mut self, cpu: &str, memory: &str) -> Manifest {
        self.container()["resources"] = json!({"requests": {"cpu": cpu, "memory": memory}});
        self
    }
}

fn push(list: &mut Value, item: Value) {
    if let Some(list) = list.as_array_mut() {
        list.push(item);
    }
}

pub fn data_dir(daemon: &Daemon) -> String {
    format!("{DATA}/daemons/{}", daemon.id)
}

pub fn monitor(paths: &Paths, Monitor { daemon, address, .. }: &Monitor) -> Manifest {
    let data = data_dir(daemon);
    let address = monitor_address(*address);
    let command = ["ceph-mon", "-d", "--id", &daemon.id, "--mon-data", &data, "--public-addr", &address];

    Manifest::launched(paths, "ceph-mon", &daemon.id, &daemon.image, &command).with_requests("100m", "128Mi")
}

/// It listens on one of the last ports of the OSDs' range, so that it never responds in place of a stopped OSD.
pub fn manager(paths: &Paths, monitor: &Daemon, image: &str, address: IpAddr) -> Manifest {
    let keyring = format!("--keyring={}/{MANAGER_KEYRING}", data_dir(monitor));
    let public = format!("--public-addr={address}");
    let ports = format!("--ms-bind-port-min={}", OSD_PORTS.end() - 3);
    let command = ["ceph-mgr", "-d", "--no-mon-config", "--id", &monitor.id, &keyring, &public, &ports];

    let mut pod = Manifest::new(paths, "ceph-mgr", "", image, &command).with_requests("10m", "48Mi");
    pod.container()["securityContext"] = json!({});
    // A standby has no handler for SIGTERM.
    pod.0["spec"]["terminationGracePeriodSeconds"] = json!(1);
    pod
}

/// `number` is the ID that Ceph gave the OSD.
pub fn osd(paths: &Paths, daemon: &Daemon, number: &str, address: IpAddr) -> Manifest {
    let data = format!("--osd-data={}", data_dir(daemon));
    let location = format!("--crush-location=root=default host=node-{}", daemon.node);
    let public = format!("--public-addr={address}");
    let cluster = format!("--cluster-addr={address}");
    let command = ["ceph-osd", "-d", "--no-mon-config", "--id", number, &data, &location, &public, &cluster];

    Manifest::launched(paths, "ceph-osd", &daemon.id, &daemon.image, &command)
        .with_mount("devices", "/dev", "/host/dev")
        .with_requests("250m", "640Mi")
}

/// It is on no volume's I/O path, so it may restart when the agent brings new scripts.
pub fn client(paths: &Paths, spec: &Spec) -> Manifest {
    let user = if spec.keys.admin.is_empty() { "node" } else { "admin" };
    let scripts = skiff_csi::convert::hash(&SCRIPTS.map(|(_, text)| text));

    Manifest::new(paths, "ceph-client", "", &spec.client_image, &["python3", "-B", &format!("{DATA}/bin/bridge.py")])
        .with_env("CEPH_USER", user)
        .with_env("CEPH_FSID", &spec.fsid)
        .with_env("SCRIPTS", &scripts)
        .with_mount("devices", "/dev", "/host/dev")
        .with_mount("kubelet", KUBELET_DIR, KUBELET_DIR)
        .with_requests("100m", "64Mi")
}

/// Pulls and tries a new image before anything that runs is stopped for it.
pub fn image_check(paths: &Paths, image: &str) -> Manifest {
    let script = format!(
        "ceph-mon --version; ceph-osd --version; qemu-storage-daemon --version; mkfs.ext4 -V; \
         python3 -c 'import rados, rbd'; printf %s \"$IMAGE\" >{RUN}/started/{CHECKED}"
    );

    let mut pod = Manifest::new(paths, "ceph-image-check", "", image, &["sh", "-ec", &script]);
    pod.0["spec"]["restartPolicy"] = json!("OnFailure");
    pod
}

pub fn export_dir(id: &str) -> String {
    format!("{PLUGIN}/exports/{id}")
}

/// Exports an RBD image as a file. It never restarts, because that would be a new Ceph client that is not recorded.
/// Its requests are small, since they count against a node that its pod already fills.
pub fn volume(paths: &Paths, spec: &Spec, id: &str, image: &str) -> Manifest {
    let dir = export_dir(id);
    let disk = json!({"driver": "rbd", "node-name": "disk", "pool": POOL, "image": image, "user": "node",
        "conf": "/etc/ceph/ceph.conf", "cache": {"direct": true}, "discard": "unmap"});
    let disk = disk.to_string();
    let export = format!("type=fuse,id=export,node-name=disk,mountpoint={dir}/disk,writable=on,allow-other=off");
    let pidfile = format!("{RUN}/clients/{id}.pid");
    let command = ["qemu-storage-daemon", "--blockdev", &disk, "--export", &export, "--pidfile", &pidfile];

    let pod = Manifest::launched(paths, "ceph-volume", id, &spec.client_image, &command)
        .with_env("EXPORT", &format!("{dir}/disk"));
    let mut pod = pod.with_mount("export", &dir, &dir).with_requests("20m", "32Mi");
    pod.0["spec"]["restartPolicy"] = json!("Never");
    pod.0["spec"]["terminationGracePeriodSeconds"] = json!(1);
    pod
}
