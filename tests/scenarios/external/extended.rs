//! Checks that each extended Gateway API feature (`extended.yaml`) reaches the nodes. The proxy's own tests cover its
//! behavior.

use super::{ExternalClient, apply};
use crate::kubectl::Kubectl;
use crate::local::{TIMEOUT, wait_until};
use anyhow::{Context as _, ensure};
use skiff_json::{Value, json};
use skiff_netlink::netns;
use std::io::{BufRead as _, BufReader};
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

/// A Secret with a self-signed certificate for `NAME.example`, and a ConfigMap with it as the CA.
fn identity(name: &str) -> anyhow::Result<[Value; 2]> {
    let generated = rcgen::generate_simple_self_signed([format!("{name}.example")])?;
    let pair = json!({"tls.crt": generated.cert.pem(), "tls.key": generated.signing_key.serialize_pem()});
    Ok([
        json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls", "metadata": {"name": name}, "stringData": pair}),
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"ca.crt": generated.cert.pem()}}),
    ])
}

pub fn all(kubectl: &Kubectl<'_>, outside: &ExternalClient) -> anyhow::Result<()> {
    let bind_address = (outside.address, 0);
    let first = outside.nodes[0];
    let sockets = || {
        anyhow::Ok((TcpListener::bind(bind_address)?, UdpSocket::bind(bind_address)?, UdpSocket::bind(bind_address)?))
    };
    let (mirror, echo, client) = netns::inside_file(&outside.network, sockets)??;

    let manifest = include_str!("extended.yaml")
        .replace("FIRST", &first.to_string())
        .replace("OUTSIDE", &outside.address.to_string())
        .replace("MIRROR", &mirror.local_addr()?.port().to_string())
        .replace("ECHO", &echo.local_addr()?.port().to_string());
    kubectl.pipe("apply -f -", &manifest)?;
    kubectl.wait_for_output("get backendtlspolicy guard -o yaml", &["NoValidCACertificate", "name: guarded"])?;
    let identities = [identity("guard")?, identity("member")?].concat();
    apply(kubectl, &json!({"apiVersion": "v1", "kind": "List", "items": identities}))?;

    let wait_for_response = |node, url: &str, part: &str| {
        let to = format!("::{node}:");
        let mut last = String::new();
        let result = wait_until(&format!("{url} at {node} returns {part:?}"), || {
            last = outside.curl(&["-ik", "--connect-to", &to, "-H", "Origin: https://a.example", url])?;
            Ok(last.contains(part))
        });
        result.with_context(|| format!("last response: {last:?}")).map(|()| last)
    };

    let response = wait_for_response(first, "http://guard.example:8081/v1", "x-forwarded-port: 8443")?;
    ensure!(response.contains("access-control-allow-origin: https://a.example"), "{response}");
    wait_for_response(first, "http://guard.example:8081/v1/x", "there is no rule")?;
    wait_for_response(outside.nodes[1], "http://guard.example:8081/v1", "curl: (7)")?;
    wait_for_response(first, "https://guard.example:8443/", "curl: (")?;
    wait_for_response(first, "https://guard.example:8444/", "|Origin: https://a.example")?;

    mirror.set_nonblocking(true)?;
    let mut copy = None;
    wait_until("the mirror receives a request", || {
        wait_for_response(first, "http://guard.example:8081/v1", "200 OK")?;
        copy = mirror.accept().ok();
        Ok(copy.is_some())
    })?;
    let (copy, _) = copy.context("a copy")?;
    copy.set_read_timeout(Some(TIMEOUT))?;
    ensure!(BufReader::new(copy).lines().next().transpose()?.as_deref() == Some("GET /v1 HTTP/1.1"));

    client.connect((first, 8081))?;
    datagrams(&client, &echo)?;

    let reasons = "-o 'jsonpath={..conditions[*].reason} {.status.addresses[*].value} {.status.attachedListenerSets}'";
    kubectl.wait_for_output(
        &format!("get gateway guarded {reasons}"),
        &["Accepted Programmed ResolvedRefs", &format!(" {first} 1")],
    )?;
    kubectl.wait_for_output("get listenerset more", &["True       True"])?;
    kubectl.wait_for_output(
        "get backendtlspolicy/guard udproute/echo -o 'jsonpath={..reason}'",
        &["Accepted ResolvedRefs Accepted ResolvedRefs"],
    )?;
    kubectl.run("delete gateway guarded").map(drop)
}

fn datagrams(client: &UdpSocket, echo: &UdpSocket) -> anyhow::Result<()> {
    let mut buffer = [0; 16];
    echo.set_read_timeout(Some(Duration::from_millis(200)))?;
    client.set_read_timeout(Some(Duration::from_millis(200)))?;
    wait_until("a datagram is echoed", || {
        let mut round = || {
            client.send(b"ahoy")?;
            let (length, flow) = echo.recv_from(&mut buffer)?;
            echo.send_to(&buffer[..length], flow)?;
            client.recv(&mut buffer)
        };
        Ok(round().is_ok_and(|length| buffer[..length] == *b"ahoy"))
    })
}
