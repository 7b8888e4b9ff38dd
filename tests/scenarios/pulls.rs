//! Somebody else's registry, from the flags of `skiff up` to a pod that runs: it has no TLS, and wants a password that only a plugin knows. It listens on
//! the loopback of each of the cluster's machines.

use crate::busybox;
use crate::local::{Local, text};
use anyhow::{Context as _, ensure};
use axum::http::{HeaderMap, StatusCode, Uri};
use serde_json::json;
use skiff_runtime::image::Digest;
use skiff_runtime::{ImageRecord, ImageStore};
use std::io::Read as _;

const HOST: &str = "127.0.0.1:5000";
/// The same registry, but not named as insecure.
const STRICT: &str = "127.0.0.1:5001";

pub fn from_a_private_registry() -> anyhow::Result<()> {
    let local = up()?;
    let (archive, store) = (local.dir.join("busybox.tar"), ImageStore::open(&local.dir.join("theirs"), &[])?);
    busybox::archive(&local, "example.local/busybox:1", &archive, |image| image)?;
    let image = store.import(std::fs::File::open(&archive)?)?.pop().context("an image")?;
    let _registry = serve(&local, store, &image)?;
    // Whether a store has the image's layer packed, and unpacked.
    let kept = |store: &str| {
        let (dir, layer) = (local.dir.join(store), &image.layers[0]);
        (dir.join("blobs/sha256").join(layer.blob.hex()).exists(), dir.join("layers").join(layer.dir_name()).exists())
    };
    runs(&local, "direct")?;
    let complaint = local.refused(&["image", "pull", &format!("{STRICT}/kept:1")])?;
    ensure!(complaint.contains(&format!("--insecure-registry {STRICT}")), "{complaint}");
    let pulled = local.skiff(&["image", "pull", &format!("{HOST}/kept:1")])?;
    ensure!(text(&pulled.stdout).starts_with("pulled ") && text(&pulled.stderr).contains("100%"), "{pulled:?}");
    runs(&local, "kept")?;
    ensure!(kept("s1/server/images") == (true, false), "a server keeps layers packed, and only so");
    ensure!(kept("a1/agent/images") == (false, true), "a node keeps layers unpacked, and only so");
    Ok(())
}

fn up() -> anyhow::Result<Local> {
    let (local, version) = (Local::new("pulls"), "credentialprovider.kubelet.k8s.io/v1");
    std::fs::create_dir_all(&local.dir)?;
    let answer = json!({"apiVersion": version, "kind": "CredentialProviderResponse", "cacheKeyType": "Global",
        "auth": {HOST: {"username": "user", "password": "right"}}});
    let config = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [
        {"name": "echo", "apiVersion": version, "matchImages": [HOST], "defaultCacheDuration": "1h", "args": [answer.to_string()]}]});
    let config = local.file("providers.json", config.to_string())?;
    // With an authority, a registry on the loopback is spoken to as any other.
    let ca = local.file("theirs.crt", rcgen::generate_simple_self_signed(["theirs".to_owned()])?.cert.pem())?;
    let words = format!(
        "up --agents 1 --dir {} --registry-ca {HOST}={ca} --registry-ca {STRICT}={ca} --insecure-registry {HOST} \
         --image-credential-provider-config {config} --image-credential-provider-bin-dir /bin",
        local.dir()
    );
    local.run(&words.split(' ').collect::<Vec<_>>())?;
    Ok(local)
}

/// Gives one image by any name, until what is returned goes.
fn serve(local: &Local, store: ImageStore, image: &ImageRecord) -> anyhow::Result<tokio::runtime::Runtime> {
    let manifest = image.manifest.clone();
    let router = axum::Router::new().fallback(move |uri: Uri, headers: HeaderMap| async move {
        let is_known = headers.get("authorization").is_some_and(|said| said == "Basic dXNlcjpyaWdodA==");
        let blob = Digest::parse(uri.path().rsplit('/').next().unwrap_or_default()).unwrap_or(manifest);
        let mut body = Vec::new();
        let is_given = is_known && store.open_blob(&blob).is_ok_and(|mut file| file.read_to_end(&mut body).is_ok());
        (if is_given { StatusCode::OK } else { StatusCode::UNAUTHORIZED }, [("www-authenticate", "Basic")], body)
    });
    let executor = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    for (machine, address) in [("a1", HOST), ("s1", HOST), ("s1", STRICT)] {
        let listener = local.cluster()?.host.run_in(machine, || std::net::TcpListener::bind(address))??;
        listener.set_nonblocking(true)?;
        let router = router.clone();
        executor.spawn(async move { axum::serve(tokio::net::TcpListener::from_std(listener)?, router).await });
    }
    Ok(executor)
}

fn runs(local: &Local, name: &str) -> anyhow::Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"restartPolicy": "Never",
        "containers": [{"name": "c", "image": format!("{HOST}/{name}:1"), "command": ["sh", "-c", ":"]}]}});
    local.until(&["apply", "-f", &local.file("pod.json", pod.to_string())?], |_| true)?;
    local.until(&["get", "pod", name, "-o", "yaml"], |pod| pod.contains("phase: Succeeded")).map(drop)
}
