//! Tests that a server's stolen key and certificate are rejected once the server is removed from the cluster.

use crate::credentials::ensure_rejected;
use crate::local::{Local, block_on, until, wait_until};
use anyhow::{Context as _, ensure};
use base64::Engine as _;
use skiff_client::Api;
use skiff_client::grpc;
use skiff_identity::{Ca, CertPair, ReloadableCert, SERVER_NAME, Subject};
use skiff_json::{Value, json};
use skiff_proto::fleet;
use skiff_proto::store as peers;
use skiff_proto::store::peer_client::PeerClient;
use std::path::Path;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

/// A server's certificate, issued as at startup from its CA and its stored key.
fn server_certificate(dir: &Path, name: &str) -> anyhow::Result<(CertPair, String)> {
    let read = |file: &str| {
        let path = dir.join(name).join("server").join(file);
        std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
    };
    let ca = Ca::load(CertPair { certificate: read("ca.crt")?, key: read("ca.key")? })?;
    let subject = Subject::Server { name: name.to_owned(), names: vec![], addresses: vec![] };
    Ok((ca.issue_for(&subject, &read("server.key")?)?, ca.certificate().to_owned()))
}

/// Calls a member on its peer port, from the compromised server's network namespace.
fn call_peer(local: &Local, member: &str, identity: &CertPair, ca: &str) -> anyhow::Result<Result<(), tonic::Status>> {
    let cluster = local.cluster()?;
    let url = format!("https://{}:2380", cluster.host.address(member)?);
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca))
        .identity(Identity::from_pem(&identity.certificate, &identity.key))
        .domain_name(SERVER_NAME);
    cluster.host.run_in("s3", move || {
        block_on(async {
            let channel = Endpoint::from_shared(url)?.tls_config(tls)?.connect_lazy();
            let response = PeerClient::new(channel).leases(peers::LeasesRequest::default()).await;
            Ok(response.map(drop))
        })
    })?
}

pub fn removed() -> anyhow::Result<()> {
    let local = Local::up("stolen-server", 3, 0)?;
    let cluster = local.cluster()?;
    let (identity, ca) = server_certificate(&local.dir, "s3")?;

    let list_images = async || {
        let channel = grpc::channel(
            &format!("127.0.0.1:{}", cluster.host.port()),
            &ca,
            Some(&ReloadableCert::new(identity.clone())?),
        )?;
        anyhow::Ok(grpc::client(channel).images(fleet::ImageRequest::default()).await)
    };

    let others = ["s1", "s2"];
    block_on(async { list_images().await?.map(drop).map_err(anyhow::Error::from) }).context("while it is a server")?;
    for other in others {
        call_peer(&local, other, &identity, &ca)?.with_context(|| format!("calling {other} while still a member"))?;
    }

    let listed = local.run(&["member", "ls"])?;
    ensure!(["s1", "s2", "s3", "leader"].iter().all(|word| listed.contains(word)), "{listed}");
    let unknown = local.expect_failure(&["member", "rm", "s9"])?;
    ensure!(unknown.contains("no server \"s9\"; there are s1, s2, s3"), "{unknown}");

    // The server exits once it is removed, and must respond first.
    let server = format!("{}:6443", cluster.host.address("s3")?);
    let admin = std::fs::read_to_string(local.dir.join("kubeconfig"))?;
    let admin = admin.replace(&format!("127.0.0.1:{}", cluster.host.port()), &server);
    let remove = async move || Api::from_text(&admin, Path::new("kubeconfig"))?.remove_member("s3").await;
    let left = cluster.host.run_in("s1", move || block_on(remove()))??;
    ensure!(left.len() == 2 && left.iter().all(|member| others.contains(&member.name.as_str())), "{left:?}");
    block_on(until("both servers that are left know it", || async {
        // The request may reach the removed server while it exits.
        let left = local.run(&["member", "ls"]).unwrap_or_default();
        Ok(!left.contains("s3") && others.iter().all(|s| left.contains(s)))
    }))?;

    for other in others {
        // Only one server listed the members. A linearizable read shows that this one has applied the removal too.
        wait_until(&format!("{other} has caught up"), || cluster.has(other, "/api/v1/namespaces/default"))?;
        let response = call_peer(&local, other, &identity, &ca)?;
        let code = response.as_ref().err().map(tonic::Status::code);
        ensure!(code == Some(tonic::Code::PermissionDenied), "{other} on its peer port: {response:?}");
    }

    block_on(async {
        let response = list_images().await?;
        let code = response.as_ref().err().map(tonic::Status::code);
        ensure!(code == Some(tonic::Code::Unauthenticated), "gRPC: {response:?}");

        let mut config: Value = serde_yaml::from_str(&std::fs::read_to_string(local.dir.join("kubeconfig"))?)?;
        let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
        config["users"][0]["user"] =
            json!({"client-certificate-data": encode(&identity.certificate), "client-key-data": encode(&identity.key)});
        let thief = Api::from_kubeconfig(local.file("s3.kubeconfig", config.to_string())?.as_ref())?;
        ensure_rejected("HTTPS", thief.get("/api/v1/nodes").await, 401)?;

        until("its process logs the removal and exits", || async {
            let has_exited = cluster.host.status()?.nodes.iter().any(|n| n.name == "s3" && n.pid.is_none());
            let log = std::fs::read_to_string(local.dir.join("s3.log")).unwrap_or_default();
            Ok(has_exited && log.contains("was removed from the store's group"))
        })
        .await?;

        // The other servers continue to work.
        cluster.api.get("/api/v1/nodes").await?;
        Ok(())
    })?;

    local.wait_until_quiet()
}
