//! Volume mount tests: propagation, `fsGroup` and devices.

use super::fixture::{Test, equal, once, script, with};
use libtest_mimic::Failed;
use skiff_json::{Value, json};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::sync::Arc;

pub const TESTS: &[Test] = &[
    ("mounts::mounts_propagate_between_containers", mounts_propagate_between_containers),
    ("mounts::applies_fs_group", applies_fs_group),
];

fn mounted(mut mount: Value, privileged: bool) -> Value {
    (mount["name"], mount["mountPath"]) = (json!("v"), json!("/v"));
    json!({"volumeMounts": [mount], "securityContext": {"privileged": privileged}})
}

fn mounts_propagate_between_containers() -> Result<(), Failed> {
    with(async |node| {
        let sidecar = |name: &str, propagation: &str| {
            let list_mounts = "until [ -e /v/done ]; do sleep 0.01; done; echo /v/sub/*; sleep 1000";
            let mut container = script(name, list_mounts, mounted(json!({"mountPropagation": propagation}), false));
            container["restartPolicy"] = json!("Always");
            container
        };

        let mounter = "mkdir /v/sub && mount -t tmpfs t /v/sub && touch /v/sub/here /v/done";
        let mounter = script("gives", mounter, mounted(json!({"mountPropagation": "Bidirectional"}), true));
        let init = [sidecar("takes", "HostToContainer"), sidecar("private", "None"), mounter];

        let try_write = "touch /v/sub/here 2>/dev/null && echo written || echo refused; sleep 1000";
        let later = [("top", "Disabled"), ("all", "Enabled")].map(|(name, mode)| {
            script(name, try_write, mounted(json!({"readOnly": true, "recursiveReadOnly": mode}), false))
        });

        for (pod, medium) in [("disk", ""), ("memory", "Memory")] {
            let volume = json!({"name": "v", "emptyDir": {"medium": medium}});
            node.apply(pod, once(&later, json!({"initContainers": init, "volumes": [volume]})));
            node.until_ready(pod).await?;
            for (name, expect) in
                [("takes", "/v/sub/here\n"), ("private", "/v/sub/*\n"), ("top", "written\n"), ("all", "refused\n")]
            {
                node.until_log(pod, name, expect).await?;
            }
        }

        equal(fs::read_dir(node.dir.join("pods/uid-disk/volumes/v/sub"))?.count(), 0)
    })
}

fn applies_fs_group() -> Result<(), Failed> {
    with(async |node| {
        let dir = node.dir.join("volumes/pvc-1/dir");
        let outside = node.dir.join("outside");
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("file"), "")?;
        fs::write(&outside, "")?;
        symlink(&outside, dir.join("link"))?;

        let spec = skiff_storage::local_volumes::location_spec("pvc-1", "node-1", "node-1");
        let volume = Arc::new(skiff_json::from_value(json!({"metadata": {"name": "pvc-1"}, "spec": spec}))?);
        node.change(|desired| desired.volumes.insert(("default".into(), "c".into()), volume));

        let main =
            [script("main", "mknod /v/n c 1 3 && cat /v/n && rm /v/n && stat -c '%g %a' /v/dir/file", json!({}))];
        let check = async |name: &str, policy: &str, read_only: bool, phase: &str, expect: (u32, u32)| {
            chown(dir.join("file"), None, Some(0))?;
            fs::set_permissions(dir.join("file"), PermissionsExt::from_mode(0o600))?;
            let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}});
            let context = json!({"fsGroup": 7, "fsGroupChangePolicy": policy});
            node.apply(name, once(&main, json!({"volumes": [volume], "securityContext": context})));
            node.until_phase(name, phase).await?;
            let file = fs::metadata(dir.join("file"))?;
            equal((name, (file.gid(), file.mode() & 0o7777)), (name, expect))
        };

        check("reads", "Always", true, "Failed", (0, 0o600)).await?;
        check("new", "OnRootMismatch", false, "Succeeded", (7, 0o660)).await?;
        node.until_log("new", "main", "7 660\n").await?;
        check("same", "OnRootMismatch", false, "Succeeded", (0, 0o600)).await?;
        check("always", "Always", false, "Succeeded", (7, 0o660)).await?;

        equal(fs::metadata(outside)?.gid(), 0)
    })
}
