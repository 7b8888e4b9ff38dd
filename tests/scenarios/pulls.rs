//! Tests pulling from a private registry, from `skiff up` flags to a running pod. The registry has no TLS and needs a
//! password from a credential plugin. It listens on each cluster machine's loopback.

use crate::busybox;
use crate::local::{Local, text};
use anyhow::{Context as _, ensure};
use axum::http::{HeaderMap, StatusCode, Uri};
use skiff_json::json;
use skiff_runtime::image::Digest;
use skiff_runtime::{ImageRecord, ImageStore};
use std::io::Read as _;
use tokio_util::sync::CancellationToken;

const HOST: &str = "127.0.0.1:5000";
/// The same registry, not configured as insecure.
const STRICT: &str = "127.0.0.1:5001";
/// The same registry, unknown to the plugin.
const UNKNOWN: &str = "127.0.0.1:5002";

pub fn from_a_private_registry() -> anyhow::Result<()> {
    let (local, _inputs) = up()?;
    let archive = local.dir.join("busybox.tar");
    let store = ImageStore::open(&local.dir.join("theirs"), &[])?;
    busybox::archive(&local, "example.local/busybox:1", &archive, |image| image)?;
    let image = store.import(std::fs::File::open(&archive)?)?.pop().context("an image")?;
    let released = CancellationToken::new();
    let _registry = serve(&local, store, &image, released.clone())?;

    // Whether a store has the image's layer in packed and in unpacked form.
    let layer_forms = |store: &str| {
        let dir = local.dir.join(store);
        let layer = &image.layers[0];
        (dir.join("blobs/sha256").join(layer.blob.hex()).exists(), dir.join("layers").join(layer.dir_name()).exists())
    };

    apply(&local, "direct")?;
    local.until(&["describe", "pod", "direct"], |output| output.contains("direct:1\": 0% of "))?;
    released.cancel();
    runs(&local, "direct")?;

    let error = local.expect_failure(&["image", "pull", &format!("{STRICT}/kept:1")])?;
    ensure!(error.contains(&format!("--insecure-registry {STRICT}")), "{error}");
    let pulled = local.skiff(&["image", "pull", &format!("{HOST}/kept:1")])?;
    ensure!(text(&pulled.stdout).starts_with("pulled ") && text(&pulled.stderr).contains("100%"), "{pulled:?}");
    runs(&local, "kept")?;
    ensure!(layer_forms("s1/server/images") == (true, false), "a server keeps layers packed, and only so");
    ensure!(layer_forms("a1/agent/images") == (false, true), "a node keeps layers unpacked, and only so");

    by_a_secret(&local)?;
    crate::peers::give_layers(&local, &image.layers[0].dir_name())?;

    local.wait_until_quiet()
}

/// Only pods with the pull secret can use an image, even if it is already on the node.
fn by_a_secret(local: &Local) -> anyhow::Result<()> {
    let config = json!({"auths": {UNKNOWN: {"username": "user", "password": "right"}}}).to_string();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "login"},
        "type": "kubernetes.io/dockerconfigjson", "stringData": {".dockerconfigjson": config}});
    local.run(&["apply", "-f", &local.file("secret.json", secret.to_string())?])?;
    let pods = [("with", json!([{"name": "login"}]), "Succeeded"), ("without", json!([]), "ErrImagePull")];
    for (name, secrets, expected) in pods {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
            "restartPolicy": "Never", "nodeName": "a1", "imagePullSecrets": secrets,
            "containers": [{"name": "c", "image": format!("{UNKNOWN}/own:1"), "command": ["true"]}]}});
        local.run(&["apply", "-f", &local.file("pod.json", pod.to_string())?])?;
        local.until(&["describe", "pod", name], |output| output.contains(expected))?;
    }
    Ok(())
}

/// The cluster, and the directory with the files that its flags reference.
fn up() -> anyhow::Result<(Local, Local)> {
    let local = Local::new("pulls")?;
    let version = "credentialprovider.kubelet.k8s.io/v1";
    // `up` needs an empty folder.
    let inputs = Local::new("pulls-inputs")?;
    std::fs::create_dir_all(&inputs.dir)?;
    let credentials = json!({"apiVersion": version, "kind": "CredentialProviderResponse", "cacheKeyType": "Global",
        "auth": {HOST: {"username": "user", "password": "right"}}});
    let config = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [
        {"name": "echo", "apiVersion": version, "matchImages": [HOST], "defaultCacheDuration": "1h", "args": [credentials.to_string()]}]});
    let config = inputs.file("providers.json", config.to_string())?;
    // With a CA configured, a loopback registry is treated like any other.
    let ca = inputs.file("theirs.crt", rcgen::generate_simple_self_signed(["theirs".to_owned()])?.cert.pem())?;

    let args = format!(
        "up --agents 2 --dir {} --registry-ca {HOST}={ca} --registry-ca {STRICT}={ca} --insecure-registry {HOST} \
         --image-credential-provider-config {config} --image-credential-provider-bin-dir /bin",
        local.dir()
    );
    local.run(&args.split(' ').collect::<Vec<_>>())?;
    Ok((local, inputs))
}

/// Serves one image under any name until the result is dropped. Its layer is withheld until `released`.
fn serve(
    local: &Local,
    store: ImageStore,
    image: &ImageRecord,
    released: CancellationToken,
) -> anyhow::Result<tokio::runtime::Runtime> {
    let manifest = image.manifest.clone();
    let layer = image.layers[0].blob.clone();

    let router = axum::Router::new().fallback(move |uri: Uri, headers: HeaderMap| async move {
        let is_known = headers.get("authorization").is_some_and(|value| value == "Basic dXNlcjpyaWdodA==");
        let blob = Digest::parse(uri.path().rsplit('/').next().unwrap_or_default()).unwrap_or(manifest);
        if blob == layer {
            released.cancelled().await;
        }
        let mut body = Vec::new();
        let is_served = is_known && store.open_blob(&blob).is_ok_and(|mut file| file.read_to_end(&mut body).is_ok());
        (if is_served { StatusCode::OK } else { StatusCode::UNAUTHORIZED }, [("www-authenticate", "Basic")], body)
    });

    let executor = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    for (machine, address) in [("a1", HOST), ("a1", UNKNOWN), ("s1", HOST), ("s1", STRICT)] {
        let listener = local.cluster()?.host.run_in(machine, || std::net::TcpListener::bind(address))??;
        listener.set_nonblocking(true)?;
        let router = router.clone();
        executor.spawn(async move { axum::serve(tokio::net::TcpListener::from_std(listener)?, router).await });
    }
    Ok(executor)
}

fn apply(local: &Local, name: &str) -> anyhow::Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"restartPolicy": "Never", "nodeName": "a1",
        "containers": [{"name": "c", "image": format!("{HOST}/{name}:1"), "command": ["sh", "-c", ":"]}]}});
    local.until(&["apply", "-f", &local.file("pod.json", pod.to_string())?], |_| true).map(drop)
}

fn runs(local: &Local, name: &str) -> anyhow::Result<()> {
    apply(local, name)?;
    local.until(&["get", "pod", name, "-o", "yaml"], |pod| pod.contains("phase: Succeeded")).map(drop)
}
