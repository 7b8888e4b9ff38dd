//! Real questions over loopback sockets, to a server with and without another behind it.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use skiff_dns::{Server, Zone};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;

fn zone(domain: &str, service: &str, ip: &str) -> Arc<Zone> {
    let text = format!(r#"{{"metadata":{{"name":"{service}","namespace":"d"}},"spec":{{"clusterIP":"{ip}"}}}}"#);
    let away = r#"{"metadata":{"name":"away","namespace":"d"},"spec":{"type":"ExternalName","externalName":"far.d.svc.outside.test"}}"#;
    let mut zone = Zone::new(domain, None);
    zone.set("d", service, Some(&serde_json::from_str(&text).unwrap()), &[]);
    zone.set("d", "away", Some(&serde_json::from_str(away).unwrap()), &[]);
    Arc::new(zone)
}

fn loopback() -> Vec<SocketAddr> {
    vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))]
}

fn question(name: &str) -> Vec<u8> {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

async fn ask_udp(server: SocketAddr, name: &str) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let sent = question(name);
    socket.send_to(&sent, server).await.unwrap();
    let mut buffer = [0; 4096];
    let length = tokio::time::timeout(Duration::from_secs(5), socket.recv(&mut buffer)).await.unwrap().unwrap();
    assert_eq!(buffer[..2], sent[..2], "the answer has the question's id");
    Message::from_vec(&buffer[..length]).unwrap()
}

async fn ask_tcp(server: SocketAddr, name: &str) -> Message {
    let mut stream = TcpStream::connect(server).await.unwrap();
    let sent = question(name);
    stream.write_u16(sent.len() as u16).await.unwrap();
    stream.write_all(&sent).await.unwrap();
    let length = stream.read_u16().await.unwrap();
    let mut bytes = vec![0; usize::from(length)];
    stream.read_exact(&mut bytes).await.unwrap();
    Message::from_vec(&bytes).unwrap()
}

fn data(message: &Message) -> Vec<String> {
    message.answers.iter().map(|record| record.data.to_string()).collect()
}

#[tokio::test]
async fn the_zone_answers_and_the_rest_goes_upstream() {
    let (_keep, outside) = watch::channel(zone("outside.test", "far", "192.0.2.7"));
    let upstream = Server::start(loopback(), vec![], outside).await.unwrap();
    let (cluster, inside) = watch::channel(zone("cluster.local", "web", "10.43.0.9"));
    let server = Server::start(loopback(), vec![upstream.addresses()[0].into()], inside).await.unwrap();
    let at = server.addresses()[0];
    assert_eq!(data(&ask_udp(at, "web.d.svc.cluster.local.").await), ["10.43.0.9"]);
    assert_eq!(data(&ask_tcp(at, "web.d.svc.cluster.local.").await), ["10.43.0.9"]);
    assert_eq!(data(&ask_udp(at, "far.d.svc.outside.test.").await), ["192.0.2.7"]);
    assert_eq!(data(&ask_tcp(at, "far.d.svc.outside.test.").await), ["192.0.2.7"]);
    assert_eq!(data(&ask_udp(at, "away.d.svc.cluster.local.").await), ["far.d.svc.outside.test.", "192.0.2.7"]);
    assert_eq!(ask_udp(at, "new.d.svc.cluster.local.").await.metadata.response_code, ResponseCode::NXDomain);
    cluster.send(zone("cluster.local", "new", "10.43.0.10")).unwrap();
    assert_eq!(data(&ask_udp(at, "new.d.svc.cluster.local.").await), ["10.43.0.10"]);
}

#[tokio::test]
async fn with_nobody_upstream_the_answer_is_no_at_once() {
    let (_keep, zone) = watch::channel(zone("cluster.local", "web", "10.43.0.9"));
    let server = Server::start(loopback(), vec![], zone).await.unwrap();
    let start = Instant::now();
    assert_eq!(ask_udp(server.addresses()[0], "example.com.").await.metadata.response_code, ResponseCode::ServFail);
    assert!(start.elapsed() < Duration::from_secs(1));
    let taken =
        Server::start(server.addresses().to_vec(), vec![], watch::channel(Arc::new(Zone::new("x", None))).1).await;
    assert!(format!("{:#}", taken.err().unwrap()).contains("listen for DNS questions on 127.0.0.1"));
}

/// A client that floods a resolver which never answers leaves its neighbours their share.
#[tokio::test]
async fn one_client_does_not_take_all_of_upstream() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (_keep, zone) = watch::channel(zone("cluster.local", "web", "10.43.0.9"));
    let server = Server::start(loopback(), vec![silent.local_addr().unwrap().into()], zone).await.unwrap();
    let at = server.addresses()[0];
    let flood = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    for n in 0..600 {
        flood.send_to(&question(&format!("n{n}.example.com.")), at).await.unwrap();
        // What is answered was read with all before it. At once, many of them would be dropped by the kernel, and the neighbour's question with them.
        if n % 50 == 49 {
            ask_udp(at, "web.default.svc.cluster.local.").await;
        }
    }
    // Once its share is used up it is told so.
    let mut buffer = [0; 4096];
    let length = tokio::time::timeout(Duration::from_secs(5), flood.recv(&mut buffer)).await.unwrap().unwrap();
    assert_eq!(Message::from_vec(&buffer[..length]).unwrap().metadata.response_code, ResponseCode::ServFail);
    let neighbour = UdpSocket::bind("127.0.0.3:0").await.unwrap();
    neighbour.send_to(&question("neighbour.example.com."), at).await.unwrap();
    let forwarded = async {
        let mut buffer = [0; 4096];
        loop {
            let (length, _) = silent.recv_from(&mut buffer).await.unwrap();
            let asked = Message::from_vec(&buffer[..length]).unwrap();
            if asked.queries[0].name().to_ascii() == "neighbour.example.com." {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(5), forwarded).await.expect("the neighbour's question is asked upstream");
}

async fn start(zone: Arc<Zone>, upstreams: &[String]) -> (Server, SocketAddr) {
    let upstreams = upstreams.iter().map(|text| text.parse().unwrap()).collect();
    let server = Server::start(loopback(), upstreams, watch::channel(zone).1).await.unwrap();
    let at = server.addresses()[0];
    (server, at)
}

#[tokio::test]
async fn a_domain_has_its_own_resolver_and_answers_are_kept() {
    let (general, at_general) = start(zone("outside.test", "far", "192.0.2.7"), &[]).await;
    let (_own, at_own) = start(zone("corp.outside.test", "far", "192.0.2.8"), &[]).await;
    let upstreams = [at_general.to_string(), format!("corp.outside.test={at_own}")];
    let (_server, at) = start(zone("cluster.local", "web", "10.43.0.9"), &upstreams).await;
    assert_eq!(data(&ask_udp(at, "far.d.svc.corp.outside.test.").await), ["192.0.2.8"]);
    assert_eq!(data(&ask_udp(at, "far.d.svc.outside.test.").await), ["192.0.2.7"]);
    drop(general);
    let again = ask_udp(at, "FaR.d.svc.outside.test.").await;
    assert_eq!(data(&again), ["192.0.2.7"]);
    assert_eq!(
        again.queries[0].name().to_ascii(),
        "FaR.d.svc.outside.test.",
        "the question comes back as it was spelled"
    );
}

#[tokio::test]
async fn a_resolver_that_was_silent_is_asked_last() {
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (_good, at_good) = start(zone("outside.test", "far", "192.0.2.7"), &[]).await;
    let upstreams = [silent.local_addr().unwrap().to_string(), at_good.to_string()];
    let (server, at) = start(zone("cluster.local", "web", "10.43.0.9"), &upstreams).await;
    for name in ["first.outside.test.", "second.outside.test."] {
        assert_eq!(ask_udp(at, name).await.metadata.response_code, ResponseCode::NXDomain);
    }
    silent.set_nonblocking(true).unwrap();
    let (mut buffer, mut heard) = ([0; 512], String::new());
    while let Ok(length) = silent.recv(&mut buffer) {
        heard += &String::from_utf8_lossy(&buffer[..length]);
    }
    assert!(heard.contains("first") && !heard.contains("second"), "{heard:?}");
    assert!(server.complaints().concat().contains(&upstreams[0]));
}

#[tokio::test]
async fn a_loop_is_found_and_said() {
    let own = SocketAddr::from(([127, 53, 0, 1], 10_000 + std::process::id() as u16 % 10_000));
    let zone = watch::channel(zone("cluster.local", "web", "10.43.0.9")).1;
    let (server, begun) = (Server::start(vec![own], vec![own.into()], zone).await.unwrap(), Instant::now());
    while !server.complaints().concat().contains("which is a loop") {
        assert_eq!(ask_udp(own, "example.com.").await.metadata.response_code, ResponseCode::ServFail);
        assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", server.complaints());
    }
}

#[tokio::test]
async fn a_repeated_question_gets_the_newest_answer() {
    let (newest, follower) = watch::channel(Arc::new(Zone::new("cluster.local", None)));
    let server = Server::start(loopback(), Vec::new(), follower).await.unwrap();
    let ask = async || data(&ask_udp(server.addresses()[0], "web.d.svc.cluster.local.").await).concat();
    assert_eq!([ask().await, ask().await], ["", ""]);
    for ip in ["10.43.0.1", "10.43.0.2"] {
        newest.send_replace(zone("cluster.local", "web", ip));
        assert_eq!([ask().await, ask().await], [ip, ip]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs dig (bind9-dnsutils)"]
async fn dig_reads_the_answers() {
    let (_far, outside) = start(zone("outside.test", "far", "192.0.2.7"), &[]).await;
    let (_near, at) = start(zone("cluster.local", "web", "10.43.0.9"), &[outside.to_string()]).await;
    let check = |words: &str, expect: &[&str]| {
        let dig =
            Command::new("dig").args(["@127.0.0.1", "-p", &at.port().to_string()]).args(words.split(' ')).output();
        let said = String::from_utf8(dig.unwrap().stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(expect.iter().all(|part| said.contains(part)) && !said.contains("malformed"), "dig {words}: {said}");
    };
    check("wEb.D.svc.cluster.LOCAL", &["wEb.D.svc.cluster.LOCAL. 5 IN A 10.43.0.9", " aa ", "udp: 1232"]);
    check("+tcp +noedns web.d.svc.cluster.local", &["IN A 10.43.0.9"]);
    check("web.d.svc.cluster.local AAAA", &["NOERROR", "ANSWER: 0", "IN SOA"]);
    check("none.d.svc.cluster.local", &["NXDOMAIN", "IN SOA"]);
    check("-x 10.43.0.9", &["IN PTR web.d.svc.cluster.local."]);
    check("dns-version.cluster.local TXT", &["1.1.0"]);
    check("away.d.svc.cluster.local", &["IN CNAME far.d.svc.outside.test.", "IN A 192.0.2.7"]);
    check("web.d.other.search.cluster.local", &["IN CNAME web.d.svc.cluster.local.", "IN A 10.43.0.9"]);
    check("far.d.svc.outside.test.d.search.cluster.local", &["IN A 192.0.2.7"]);
    check("none.outside.test.d.search.cluster.local", &["NXDOMAIN"]);
}

/// Questions with some bytes changed, put in or cut off. One task reads them all: had one ended it, the next good question would go unanswered.
#[tokio::test]
async fn no_question_ends_the_server() {
    let (_server, at) = start(zone("cluster.local", "web", "10.43.0.9"), &[]).await;
    let names = [
        "web.d.svc.cluster.local.",
        "away.d.search.cluster.local.",
        "9.0.43.10.in-addr.arpa.",
        "1-2-3-4.d.pod.cluster.local.",
    ];
    let (socket, mut random) = (UdpSocket::bind("127.0.0.1:0").await.unwrap(), StdRng::seed_from_u64(53));
    for _ in 0..300 {
        for name in names.repeat(10) {
            let mut bytes = question(name);
            for _ in 0..random.random_range(1..4) {
                let place = random.random_range(0..bytes.len());
                match random.random_range(0..8) {
                    0 => bytes.truncate(place + 1),
                    1 => bytes.insert(place, 0xc0),
                    _ => bytes[place] = random.random(),
                }
            }
            socket.send_to(&bytes, at).await.unwrap();
        }
        assert_eq!(data(&ask_udp(at, names[0]).await), ["10.43.0.9"]);
    }
}
