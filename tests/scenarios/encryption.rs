//! Tests encryption of Secrets at rest on every server, and online key rotation.

use crate::local::{Local, block_on, text, until, wait_until};
use crate::pods;
use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_json::{Value, json};
use std::path::Path;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const SEALING: &str = "/skiff/sealing";

/// Whether any file under a directory contains the bytes.
fn contains_bytes(folder: &Path, bytes: &str) -> anyhow::Result<bool> {
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }

            let content = match std::fs::read(&path) {
                // A server deletes its old files after a re-encryption.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                read => read?,
            };
            if content.windows(bytes.len()).any(|w| w == bytes.as_bytes()) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn store_of(local: &Local, server: &str) -> std::path::PathBuf {
    local.dir.join(server).join("server/store")
}

/// Creates a Secret and a ConfigMap with similar text. The Secret must not be found in the store, and the ConfigMap is
/// the control.
async fn create_secret_and_config_map(api: &skiff_client::Api, name: &str, text: &str) -> anyhow::Result<()> {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {"key": format!("secret-{text}")}});
    api.post(SECRETS, &secret).await?;
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"key": format!("config-{text}")}});
    api.post("/api/v1/namespaces/default/configmaps", &map).await?;
    Ok(())
}

fn encoded(text: &str) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, text)
}

fn report(local: &Local) -> anyhow::Result<Value> {
    let api = local.cluster()?.api;
    block_on(async { Ok(api.get(SEALING).await?) })
}

/// With three servers, none stores plaintext. The key is rotated while one server is down, and after another has lost
/// its key file.
pub fn rotation(local: &Local) -> anyhow::Result<()> {
    crate::busybox::image(local)?;
    let cluster = local.cluster()?;
    wait_until("the cluster has a key everywhere", || Ok(report(local)?["complete"] == true))?;
    block_on(async { create_secret_and_config_map(&cluster.api, "sealed", "4rT9wLm2").await })?;

    for server in ["s1", "s2", "s3"] {
        let store = store_of(local, server);
        wait_until(&format!("{server} has written it down"), || contains_bytes(&store, "config-4rT9wLm2"))?;
        ensure!(!contains_bytes(&store, &encoded("secret-4rT9wLm2"))?, "the Secret is stored in plaintext on {server}");
    }

    let first = report(local)?;
    ensure!(first["clear"] == 0 && first["servers"].as_array().is_some_and(|s| s.len() == 3), "{first}");
    let old = first["key"].as_str().context("a key")?.to_owned();

    // A server that is down blocks only the rotation.
    let follower = block_on(async {
        let leader = cluster.leader().await?;
        ["s1", "s2", "s3"].into_iter().find(|s| *s != leader).context("a follower")
    })?;
    cluster.host.kill(follower, Signal::SIGKILL)?;
    local.run(&["secrets-encrypt", "rotate", "--no-wait"])?;
    let error = local.expect_failure(&["secrets-encrypt", "rotate", "--no-wait"])?;
    ensure!(error.contains("in progress"), "{error}");
    let waiting = report(local)?;
    let new = waiting["key"].as_str().context("a key")?.to_owned();
    ensure!(new != old && waiting["complete"] == false, "{waiting}");
    let value = local.run(&["get", "secret", "sealed", "-o", "jsonpath={.data.key}"])?;
    ensure!(value == encoded("secret-4rT9wLm2"), "{value}");
    let encrypted = report(local)?["sealed"].clone();
    ensure!(encrypted[&new].is_null(), "encrypted with a key that {follower} lacks: {encrypted}");

    cluster.host.restart(follower)?;
    wait_until("everything is encrypted with the new key", || {
        let report = report(local)?;
        Ok(report["complete"] == true && report["sealed"].as_object().is_some_and(|s| s.keys().eq([&new])))
    })?;

    // Pods get their Secrets, and every server can serve them, also from its local state.
    block_on(async {
        let mut pod = pods::web("with-secret", "a1");
        let env = pod["spec"]["containers"][0]["env"].as_array_mut().context("its environment")?;
        env.push(json!({"name": "SECRET", "valueFrom": {"secretKeyRef": {"name": "sealed", "key": "key"}}}));
        pods::start(&cluster.api, &pod).await?;
        pods::remove(&cluster.api, "with-secret", &[&format!("{}/with-secret", pods::PODS)]).await
    })?;
    for server in ["s1", "s2", "s3"] {
        wait_until(&format!("{server} reads it"), || {
            cluster.has(server, &format!("{SECRETS}/sealed?resourceVersion=0"))
        })?;
    }

    // A server that lost its key file gets the keys from the others.
    let file = local.dir.join(follower).join("server/sealing.keys");
    cluster.host.kill(follower, Signal::SIGKILL)?;
    wait_until("it has ended", || {
        Ok(cluster.host.status()?.nodes.iter().any(|n| n.name == follower && n.pid.is_none()))
    })?;
    std::fs::remove_file(&file)?;
    cluster.host.restart(follower)?;
    wait_until("it has the keys again", || Ok(std::fs::read_to_string(&file).is_ok_and(|t| t.contains(&new))))?;
    wait_until("it reads the Secret", || cluster.has(follower, &format!("{SECRETS}/sealed?resourceVersion=0")))?;

    wait_until("all seal with it again", || Ok(report(local)?["complete"] == true))?;
    let rejection = local.expect_failure(&["secrets-encrypt", "forget", &new])?;
    ensure!(rejection.contains("in use"), "{rejection}");
    local.run(&["secrets-encrypt", "forget", &old])?;
    for server in ["s1", "s2", "s3"] {
        let key_file = std::fs::read_to_string(local.dir.join(server).join("server/sealing.keys"))?;
        ensure!(key_file.contains(&new) && !key_file.contains(&old), "{server} keeps {old}");
    }

    let status = local.run(&["sealing", "status"])?;
    ensure!(status.contains("objects in the clear: 0") && status.contains("everything is sealed"), "{status}");

    block_on(async {
        cluster.api.delete(&format!("{SECRETS}/sealed"), &json!({})).await?;
        cluster.api.delete("/api/v1/namespaces/default/configmaps/sealed", &json!({})).await?;
        Ok(())
    })
}

/// An unencrypted cluster, as from an older version, is encrypted when its servers are upgraded, including its existing
/// data.
pub fn encrypted_on_upgrade() -> anyhow::Result<()> {
    let local = Local::new("sealing")?;
    let up = |encrypted_kinds: Option<&str>| {
        let mut up = local.command(&["up", "--servers", "1", "--agents", "0", "--dir", local.dir()]);
        up.envs(encrypted_kinds.map(|kinds| ("SKIFF_SEAL", kinds)));
        let output = up.output()?;
        ensure!(output.status.success(), "{}", text(&output.stderr));
        anyhow::Ok(())
    };
    let stop = || {
        let supervisor = local.cluster()?.host.status()?.pid;
        kill(Pid::from_raw(supervisor), Signal::SIGKILL)?;
        wait_until("the supervisor has ended", || Ok(!Path::new(&format!("/proc/{supervisor}")).exists()))
    };

    up(Some(""))?;
    block_on(async { create_secret_and_config_map(&local.cluster()?.api, "before", "8pQ3xNz7").await })?;
    ensure!(contains_bytes(&store_of(&local, "s1"), &encoded("secret-8pQ3xNz7"))?, "the test should detect plaintext");

    stop()?;
    // An older version has no such file.
    std::fs::remove_file(local.dir.join("s1/server/sealing.keys"))?;
    up(Some("secrets,configmaps"))?;
    block_on(async {
        let api = local.cluster()?.api;
        until("everything is encrypted", || async {
            let report = api.get(SEALING).await?;
            Ok(report["complete"] == true && report["clear"] == 0)
        })
        .await?;
        create_secret_and_config_map(&api, "after", "1vB6kHs5").await?;
        for (name, value) in [("before", "8pQ3xNz7"), ("after", "1vB6kHs5")] {
            let secret = api.get(&format!("{SECRETS}/{name}")).await?;
            ensure!(secret["data"]["key"] == encoded(&format!("secret-{value}")), "{secret}");
        }

        // Kinds named by a flag are also encrypted, and lists and selectors still work.
        let maps = api.get("/api/v1/namespaces/default/configmaps?fieldSelector=metadata.name%3Dafter&limit=1").await?;
        ensure!(maps["items"][0]["data"]["key"] == "config-1vB6kHs5", "{maps}");
        anyhow::Ok(())
    })?;

    let store = store_of(&local, "s1");
    ensure!(
        !contains_bytes(&store, "config-1vB6kHs5")? && !contains_bytes(&store, &encoded("secret-1vB6kHs5"))?,
        "in the clear"
    );

    // Without the key, reading encrypted objects fails with instructions, and none is treated as absent.
    stop()?;
    let file = local.dir.join("s1/server/sealing.keys");
    let keys = std::fs::read(&file)?;
    std::fs::remove_file(&file)?;
    up(Some("secrets,configmaps"))?;
    let rejection = local.expect_failure(&["get", "secret", "before"])?;
    ensure!(rejection.contains("core/secrets/default/before") && rejection.contains("sealing.keys"), "{rejection}");
    let yaml = "apiVersion: v1\nkind: Secret\nmetadata: {name: keyless}\nstringData: {key: keyless-2Lw8}\n";
    let rejection = local.expect_failure(&["apply", "-f", &local.file("keyless.yaml", yaml)?])?;
    ensure!(rejection.contains("cannot be written"), "a server without its key wrote plaintext: {rejection}");
    let log = std::fs::read_to_string(local.dir.join("s1.log"))?;
    ensure!(log.contains("sealing.keys from another server or a backup"), "the log does not give the next step");

    stop()?;
    std::fs::write(&file, keys)?;
    up(Some("secrets,configmaps"))?;
    let value = local.run(&["get", "secret", "before", "-o", "jsonpath={.data.key}"])?;
    ensure!(value == encoded("secret-8pQ3xNz7"), "{value}");

    // If a key is permanently lost, its data is abandoned and everything else keeps working.
    let key = report(&local)?["key"].as_str().context("a key")?.to_owned();
    let rejection = local.expect_failure(&["secrets-encrypt", "drop", &key])?;
    ensure!(rejection.contains("no undecryptable value"), "{rejection}");
    stop()?;
    std::fs::remove_file(&file)?;
    up(Some("secrets,configmaps"))?;
    local.run(&["secrets-encrypt", "drop", &key])?;
    wait_until("another key has taken its place", || {
        let report = report(&local)?;
        Ok(report["complete"] == true && report["key"] != key.as_str())
    })?;

    local.expect_failure(&["get", "secret", "before"])?;
    local.run(&["apply", "-f", &local.file("keyless.yaml", yaml)?])?;
    let value = local.run(&["get", "secret", "keyless", "-o", "jsonpath={.data.key}"])?;
    ensure!(value == encoded("keyless-2Lw8"), "{value}");

    local.wait_until_quiet()
}
