//! Patterns, mirrors, CORS and addresses, over plain HTTP.

use std::net::SocketAddr;

use http::Request;
use skiff_routing::{Cors, Listener, Mirror, Pattern, Subject};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::world::{Client, Told, World, pod, rule, soon, target};

/// An address at which nobody listens.
const NOBODY: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

/// Each mirror gets so many of a hundred.
async fn mirrored(real: SocketAddr, mirrors: &[(SocketAddr, u32)]) -> World {
    let mut rule = rule("/", real);
    let mirror = |&(pod, numerator): &(_, _)| Mirror { target: target(pod), tls: None, numerator, denominator: 100 };
    rule.action.filters.mirrors = mirrors.iter().map(mirror).collect();
    World::new(&Told::new(Listener::default(), rule)).await
}

#[tokio::test]
async fn a_pattern_chooses_the_rule() {
    let mut rule = rule("", pod().await.0);
    rule.matches[0].patterns = vec![(Subject::Path, Pattern::new(r"/v\d+").unwrap())];
    let world = World::new(&Told::new(Listener::default(), rule)).await;
    let mut client = world.client().await;
    assert_eq!([client.get("a.x", "/v12?q").await, client.get("a.x", "/v12/x").await], [200, 404]);
}

#[tokio::test]
async fn mirrors_get_their_share_of_whole_requests() {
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
    // None or all of a hundred happen once in 2^99 runs.
    soon(of_half.recv()).await.unwrap();
    assert!(of_half.len() < 99 && of_none.try_recv().is_err(), "{}", of_half.len());
}

#[tokio::test]
async fn a_mirror_never_takes_a_part_of_a_body_for_the_whole() {
    let (mirror, (real, _)) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), pod().await);
    let world = mirrored(real, &[(mirror.local_addr().unwrap(), 100)]).await;
    for is_whole in [true, false] {
        let mut client = world.connect().await;
        client
            .write_all(b"PUT / HTTP/1.1\r\nhost: a.x\r\ntransfer-encoding: chunked\r\n\r\n4\r\nahoy\r\n")
            .await
            .unwrap();
        let ((mut copy, _), mut heard) = (soon(mirror.accept()).await.unwrap(), Vec::new());
        while !heard.ends_with(b"ahoy\r\n") {
            heard.push(soon(copy.read_u8()).await.unwrap());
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
async fn a_mirror_that_hangs_or_is_gone_holds_up_nobody() {
    // Its kernel takes connections, and nobody ever reads them.
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ((real, _), (healthy, mut heard)) = (pod().await, pod().await);
    let world = mirrored(real, &[(hanging.local_addr().unwrap(), 100), (NOBODY, 100), (healthy, 100)]).await;
    let mut client = world.client().await;
    // More than a node has places for.
    for _ in 0..600 {
        assert_eq!(client.get("a.x", "/").await, 200);
        soon(heard.recv()).await.unwrap();
    }
    // More than a copy may be behind, and than the kernel keeps.
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let world = mirrored(real, &[(hanging.local_addr().unwrap(), 100)]).await;
    let answer = world.client().await.send(Request::put("/"), vec![0; 48 << 20]).await.unwrap();
    assert_eq!(*answer.body(), format!("HTTP/1.1 / {}", 48 << 20));
    let (mut copy, _) = soon(hanging.accept()).await.unwrap();
    let got = soon(tokio::io::copy(&mut copy, &mut tokio::io::sink())).await.unwrap_or_default();
    assert!(got < 48 << 20, "all of it was kept");
}

#[tokio::test]
async fn a_preflight_is_answered_here_and_every_answer_says_who_may_read_it() {
    let (at, mut heard) = pod().await;
    let mut told = Told { listeners: vec![Listener::default()], ..Told::default() };
    for mut rule in [rule("/", at), rule("/gone", NOBODY)] {
        let (allow_origins, allow_methods) = (vec!["https://*.x".into()], vec!["PUT".into()]);
        rule.action.filters.cors = Some(Cors { allow_origins, allow_methods, ..Cors::default() });
        told.rules.push(rule);
    }
    let world = World::new(&told).await;
    let mut check = async |method: &str, path: &str, origin: &str, expect: (u16, &str, bool)| {
        let request = Request::builder().method(method).uri(path).header("origin", origin);
        let answer =
            world.client().await.send(request.header("access-control-request-method", "PUT"), "").await.unwrap();
        let said = ["origin", "methods"].map(|name| answer.headers().get(format!("access-control-allow-{name}")));
        let said: Vec<_> = said.into_iter().flatten().map(|value| value.to_str().unwrap()).collect();
        assert_eq!((answer.status().as_u16(), &*said.join(" "), heard.try_recv().is_ok()), expect, "{method} {origin}");
    };
    check("OPTIONS", "/", "https://b.x", (200, "https://b.x PUT", false)).await;
    check("OPTIONS", "/", "https://b.y", (200, "", false)).await;
    check("PUT", "/", "https://b.x", (200, "https://b.x", true)).await;
    check("PUT", "/", "https://b.y", (200, "", true)).await;
    check("PUT", "/gone", "https://b.x", (502, "https://b.x", false)).await;
}

#[tokio::test]
async fn a_listener_is_at_its_addresses_only() {
    let listener = Listener { addresses: vec![[127, 0, 0, 2].into()], ..Listener::default() };
    let world = World::new(&Told::new(listener, rule("/", pod().await.0))).await;
    for (address, expect) in [("127.0.0.1", 404), ("127.0.0.2", 200)] {
        let mut client = Client::over(TcpStream::connect((address, world.port)).await.unwrap()).await;
        assert_eq!(client.get("a.x", "/").await, expect);
    }
}
