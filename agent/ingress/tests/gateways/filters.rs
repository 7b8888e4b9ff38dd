//! Tests of regex matches, mirroring, CORS and listener addresses over plain HTTP.

use crate::fixture::{Client, Fixture, ProxyConfig, pod, rule, soon, target};
use http::Request;
use skiff_routing::{Cors, Listener, Mirror, Pattern, Subject};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// An address with no listener.
const CLOSED_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

/// Each mirror is given with its percentage.
async fn mirrored(real: SocketAddr, mirrors: &[(SocketAddr, u32)]) -> Fixture {
    let mut rule = rule("/", real);
    let mirror = |&(pod, numerator): &(_, _)| Mirror { target: target(pod), tls: None, numerator, denominator: 100 };
    rule.action.filters.mirrors = mirrors.iter().map(mirror).collect();
    Fixture::new(&ProxyConfig::new(Listener::default(), rule)).await
}

#[tokio::test]
async fn regex_selects_rule() {
    let mut rule = rule("", pod().await.0);
    rule.matches[0].patterns = vec![(Subject::Path, Pattern::new(r"/v\d+").unwrap())];
    let world = Fixture::new(&ProxyConfig::new(Listener::default(), rule)).await;
    let mut client = world.client().await;
    assert_eq!([client.get("a.x", "/v12?q").await, client.get("a.x", "/v12/x").await], [200, 404]);
}

#[tokio::test]
async fn mirrors_receive_configured_fraction() {
    let ((real, _), (all, mut of_all), (half, mut of_half), (none, mut of_none)) =
        (pod().await, pod().await, pod().await, pod().await);
    let world = mirrored(real, &[(none, 0), (half, 50), (all, 100)]).await;
    let mut client = world.client().await;
    for length in (0..99).chain([1 << 20]) {
        let body: Vec<u8> = (0..length).map(|n: usize| (n % 251) as u8).collect();
        let answer = client.send(Request::put("/a?b").header("k", "v"), body.clone()).await.unwrap();
        assert_eq!(*answer.body(), format!("HTTP/1.1 /a?b {length}"));
        let copy = soon(of_all.recv()).await.unwrap();
        assert!(copy.uri() == "/a?b" && copy.method() == "PUT" && copy.headers()["k"] == "v" && *copy.body() == body);
    }
    // The chance of none or all of 100 requests being mirrored is 2^-99.
    soon(of_half.recv()).await.unwrap();
    assert!(of_half.len() < 99 && of_none.try_recv().is_err(), "{}", of_half.len());
}

#[tokio::test]
async fn mirror_never_sees_truncated_body_as_complete() {
    let (mirror, (real, _)) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), pod().await);
    let world = mirrored(real, &[(mirror.local_addr().unwrap(), 100)]).await;
    for is_whole in [true, false] {
        let mut client = world.connect().await;
        client
            .write_all(b"PUT / HTTP/1.1\r\nhost: a.x\r\ntransfer-encoding: chunked\r\n\r\n4\r\nahoy\r\n")
            .await
            .unwrap();
        let ((mut copy, _), mut received) = (soon(mirror.accept()).await.unwrap(), Vec::new());
        while !received.ends_with(b"ahoy\r\n") {
            received.push(soon(copy.read_u8()).await.unwrap());
        }
        if is_whole {
            client.write_all(b"0\r\n\r\n").await.unwrap();
        } else {
            drop(client);
        }
        assert_eq!(soon(copy.read_u8()).await.ok(), is_whole.then_some(b'0'));
    }
}

#[tokio::test]
async fn failed_mirror_does_not_delay_requests() {
    // The kernel accepts its connections, but they are never read.
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ((real, _), (healthy, mut received)) = (pod().await, pod().await);
    let world = mirrored(real, &[(hanging.local_addr().unwrap(), 100), (CLOSED_PORT, 100), (healthy, 100)]).await;
    let mut client = world.client().await;
    // More than the node's limit on mirrored requests.
    for _ in 0..600 {
        assert_eq!(client.get("a.x", "/").await, 200);
        soon(received.recv()).await.unwrap();
    }
    // More than the mirror's lag limit plus the kernel buffers.
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let world = mirrored(real, &[(hanging.local_addr().unwrap(), 100)]).await;
    let answer = world.client().await.send(Request::put("/"), vec![0; 48 << 20]).await.unwrap();
    assert_eq!(*answer.body(), format!("HTTP/1.1 / {}", 48 << 20));
    let (mut copy, _) = soon(hanging.accept()).await.unwrap();
    let got = soon(tokio::io::copy(&mut copy, &mut tokio::io::sink())).await.unwrap_or_default();
    assert!(got < 48 << 20, "the entire body was buffered");
}

#[tokio::test]
async fn proxy_handles_preflight_and_adds_cors_headers() {
    let (at, mut received) = pod().await;
    let mut config = ProxyConfig { listeners: vec![Listener::default()], ..ProxyConfig::default() };
    for mut rule in [rule("/", at), rule("/gone", CLOSED_PORT)] {
        let (allow_origins, allow_methods) = (vec!["https://*.x".into()], vec!["PUT".into()]);
        rule.action.filters.cors = Some(Cors { allow_origins, allow_methods, ..Cors::default() });
        config.rules.push(rule);
    }
    let world = Fixture::new(&config).await;
    let mut check = async |method: &str, path: &str, origin: &str, expect: (u16, &str, bool)| {
        let request = Request::builder().method(method).uri(path).header("origin", origin);
        let answer =
            world.client().await.send(request.header("access-control-request-method", "PUT"), "").await.unwrap();
        let said = ["origin", "methods"].map(|name| answer.headers().get(format!("access-control-allow-{name}")));
        let said: Vec<_> = said.into_iter().flatten().map(|value| value.to_str().unwrap()).collect();
        assert_eq!(
            (answer.status().as_u16(), &*said.join(" "), received.try_recv().is_ok()),
            expect,
            "{method} {origin}"
        );
    };
    check("OPTIONS", "/", "https://b.x", (200, "https://b.x PUT", false)).await;
    check("OPTIONS", "/", "https://b.y", (200, "", false)).await;
    check("PUT", "/", "https://b.x", (200, "https://b.x", true)).await;
    check("PUT", "/", "https://b.y", (200, "", true)).await;
    check("PUT", "/gone", "https://b.x", (502, "https://b.x", false)).await;
}

#[tokio::test]
async fn listener_serves_only_its_addresses() {
    let listener = Listener { addresses: vec![[127, 0, 0, 2].into()], ..Listener::default() };
    let world = Fixture::new(&ProxyConfig::new(listener, rule("/", pod().await.0))).await;
    for (address, expect) in [("127.0.0.1", 404), ("127.0.0.2", 200)] {
        let mut client = Client::over(TcpStream::connect((address, world.port)).await.unwrap()).await;
        assert_eq!(client.get("a.x", "/").await, expect);
    }
}
