//! Tests that pod spec settings take effect: CPU weights, names, namespaces, devices and termination messages.

use super::fixture::{IMAGE, Node, Test, equal, once, script, with};
use libtest_mimic::Failed;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use skiff_json::{Value, json};
use skiff_pods::PodEvent;
use skiff_runtime::cgroup::Cgroup;
use skiff_runtime::{ContainerSpec, Device, PodSpec};

pub const TESTS: &[Test] = &[
    ("settings::qos_class_weight_sums_its_pods", qos_class_weight_sums_its_pods),
    ("settings::spec_settings_are_visible_to_processes", spec_settings_are_visible_to_processes),
    ("settings::names_and_paths", names_and_paths),
    ("settings::validates_host_path_types", validates_host_path_types),
    ("settings::devices_have_granted_permissions", devices_have_granted_permissions),
];

/// Checks the name and weight (cgroup v1 and v2) of a pod's parent cgroup.
fn class(node: &Node, pod: &str, name: &str, weights: [&str; 2]) -> Result<(), Failed> {
    let record = std::fs::read(node.runtime.pod_dir(&format!("uid-{pod}")).join("pod.json"))?;
    let group: Cgroup = skiff_json::from_value(skiff_json::from_slice::<Value>(&record)?["cgroup"].take())?;
    let parent = group.dirs[0].1.parent().ok_or("no group")?;
    let version = usize::from(group.unified);
    let weight = std::fs::read_to_string(parent.join(["cpu.shares", "cpu.weight"][version]))?;
    equal((parent.ends_with(format!("pods/{name}")), weight.trim()), (true, weights[version]))
}

fn qos_class_weight_sums_its_pods() -> Result<(), Failed> {
    with(async |node| {
        let half = json!({"requests": {"cpu": "500m"}});
        for (name, resources, overrides) in [
            ("a", half.clone(), json!({})),
            ("b", half, json!({"runtimeClassName": "runc", "overhead": {"cpu": "250m"}})),
            ("sure", json!({"limits": {"cpu": "500m", "memory": "64Mi"}}), json!({})),
            ("x", json!({}), json!({})),
            ("y", json!({}), json!({})),
        ] {
            node.apply(name, once(&[script("c", "sleep 1000", json!({"resources": resources}))], overrides));
            node.until_ready(name).await?;
        }

        class(node, "x", "besteffort", ["2", "1"])?;
        class(node, "a", "burstable", ["1280", "49"])?;

        node.change(|desired| desired.pods.remove(&("default".into(), "b".into())));
        node.until("b is gone", |reports| !reports.gone.is_empty()).await?;
        class(node, "a", "burstable", ["512", "20"])
    })
}

fn spec_settings_are_visible_to_processes() -> Result<(), Failed> {
    with(async |node| {
        let check = async |name: &str, spec: Value, container: Value, text: &str, expect: &str| -> Result<(), Failed> {
            node.apply(name, once(&[script("c", text, container)], spec));
            node.until_phase(name, "Succeeded").await?;
            let log = node.log(name, "c", false).await?.split_whitespace().collect::<Vec<_>>().join(" ");
            if log.contains(expect) {
                Ok(())
            } else {
                Err(format!("{name} logged {log:?}, expected {expect:?}").into())
            }
        };

        let aliases = json!({"hostAliases": [{"ip": "192.0.2.7", "hostnames": ["a", "b"]}]});
        check("aliases", aliases, json!({}), "cat /etc/hosts", "192.0.2.7 a b").await?;
        let full = json!({"hostname": "h", "subdomain": "s", "setHostnameAsFQDN": true});
        check("full", full, json!({}), "cat /proc/sys/kernel/hostname", "h.s.default.svc.cluster.local").await?;
        let dns = json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.53"]}});
        check("dns", dns, json!({}), "cat /etc/resolv.conf", "nameserver 192.0.2.53").await?;
        for (field, kind) in [("hostIPC", "ipc"), ("hostPID", "pid")] {
            let file = format!("/proc/self/ns/{kind}");
            check(
                kind,
                json!({field: true}),
                json!({}),
                &format!("readlink {file}"),
                &std::fs::read_link(&file)?.to_string_lossy(),
            )
            .await?;
        }

        // A binary line that is stored in several parts.
        check(
            "long",
            json!({}),
            json!({}),
            "echo -n a; head -c 40000 /dev/zero; echo b",
            &format!("a{}b", "\0".repeat(40_000)),
        )
        .await?;

        // Without permission to create device files, existing ones do not work either.
        let root = "while read _ at _ how _; do case $at,$how in /,*nodev*) echo inert;; /,*) echo live;; esac; done </proc/mounts";
        check("makes", json!({}), json!({}), root, "live").await?;
        check("drops", json!({}), json!({"securityContext": {"capabilities": {"drop": ["MKNOD"]}}}), root, "inert")
            .await?;

        let fallback = json!({"terminationMessagePolicy": "FallbackToLogsOnError"});
        node.apply("words", once(&[script("c", "echo alas; exit 1", fallback)], json!({})));
        node.apply(
            "pages",
            once(&[script("c", "true", json!({"resources": {"limits": {"hugepages-2Mi": "1Pi"}}}))], json!({})),
        );
        node.until_event("pages", "OutOfhugepages-2Mi").await?;
        node.until_phase("words", "Failed").await?;
        equal(json!(node.status("words")).to_string().contains("\"message\":\"alas"), true)
    })
}

fn names_and_paths() -> Result<(), Failed> {
    with(async |node| {
        let service =
            json!({"metadata": {"name": "my-db"}, "spec": {"clusterIP": "10.43.0.7", "ports": [{"port": 5432}]}});
        let service = std::sync::Arc::new(skiff_json::from_value(service)?);
        node.change(|desired| desired.services.insert(("default".into(), "my-db".into()), service));

        let mounts =
            json!([{"name": "v", "mountPath": "/v"}, {"name": "v", "mountPath": "/own", "subPathExpr": "of/$(WHO)"}]);
        let container = json!({"env": [{"name": "WHO", "value": "me"}], "volumeMounts": mounts});
        let on_host = json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"});
        let link = "echo at $MY_DB_PORT";

        for (name, spec, text, expect) in [
            ("links", json!({}), link, "at tcp://10.43.0.7:5432\n"),
            ("unlinked", json!({"enableServiceLinks": false}), link, "at\n"),
            ("below", json!({}), "touch /own/file; echo /v/*/*/*", "/v/of/me/file\n"),
            ("on-host", on_host, "head -n 1 /etc/resolv.conf", "nameserver 10.43.0.10\n"),
        ] {
            node.apply(name, once(&[script("c", text, container.clone())], spec));
            node.until_phase(name, "Succeeded").await?;
            node.until_log(name, "c", expect).await?;
        }

        let elsewhere = json!({"terminationMessagePath": "/tmp/last"});
        node.apply("words", once(&[script("c", "echo farewell >/tmp/last", elsewhere)], json!({})));
        node.until_phase("words", "Succeeded").await?;
        equal(json!(node.status("words")).to_string().contains("\"message\":\"farewell"), true)
    })
}

/// Each hostPath type is mounted correctly, and a type mismatch is reported.
fn validates_host_path_types() -> Result<(), Failed> {
    with(async |node| {
        let _socket = std::os::unix::net::UnixListener::bind(node.dir.join("socket"))?;
        for (name, kind, device) in [("char", SFlag::S_IFCHR, makedev(1, 3)), ("block", SFlag::S_IFBLK, makedev(7, 0))]
        {
            mknod(&node.dir.join(name), kind, Mode::S_IRUSR, device)?;
        }

        let pod = |kind: &str, path: &str, test: &str| {
            let volume = json!({"name": "v", "hostPath": {"path": node.dir.join(path), "type": kind}});
            once(&[script("c", &format!("test {test} /v"), json!({}))], json!({"volumes": [volume]}))
        };

        for (kind, path, test, other) in [
            ("DirectoryOrCreate", "new/dir", "-d", "socket"),
            ("Directory", "new/dir", "-d", "none"),
            ("FileOrCreate", "new/file", "-f", "new"),
            ("File", "new/file", "-f", "none"),
            ("Socket", "socket", "-S", "new/file"),
            ("CharDevice", "char", "-c", "block"),
            ("BlockDevice", "block", "-b", "char"),
        ] {
            let [right, wrong] = ["right", "wrong"].map(|prefix| format!("{prefix}-{}", kind.to_lowercase()));
            node.apply(&right, pod(kind, path, test));
            node.apply(&wrong, pod(kind, other, test));
            node.until_phase(&right, "Succeeded").await?;
            let is_mismatch =
                |event: &PodEvent| event.name == wrong && event.message.contains("hostPath type check failed");
            node.until(&format!("{wrong} is reported"), |reports| reports.events.iter().any(is_mismatch)).await?;
        }
        Ok(())
    })
}

fn devices_have_granted_permissions() -> Result<(), Failed> {
    with(async |node| {
        let sandbox = node.runtime.create_pod(PodSpec { id: "p".into(), ..PodSpec::default() }).await?;
        for (write, text) in [(true, "true >/dev/given"), (false, "[ -c /dev/given ] && ! true >/dev/given")] {
            let devices = vec![Device { source: "/dev/kmsg".into(), target: "/dev/given".into(), read: !write, write }];
            let id = write.to_string();
            let args = ["sh", "-c", text].map(String::from).to_vec();
            sandbox
                .start_container(ContainerSpec {
                    id: id.clone(),
                    image: IMAGE.into(),
                    args,
                    devices,
                    ..ContainerSpec::default()
                })
                .await?;
            equal((text, sandbox.wait_exit(&id).await?.exit_code), (text, 0))?;
        }

        Ok(sandbox.delete().await?)
    })
}
