//! Datagrams between clients and pods.

use std::net::SocketAddr;

use skiff_ingress::Bounds;
use skiff_routing::{Listener, Protocol};
use tokio::net::UdpSocket;

use crate::world::{Told, World, rule, soon};

async fn socket() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").await.unwrap()
}

fn to(pod: &UdpSocket) -> Told {
    Told::new(Listener { protocol: Protocol::Udp, ..Listener::default() }, rule("", pod.local_addr().unwrap()))
}

/// It hears only what comes from the address that it writes to, which is not the one that the kernel would answer from.
async fn client(world: &World) -> UdpSocket {
    let client = socket().await;
    client.connect(("127.0.0.2", world.port)).await.unwrap();
    client
}

/// There and back; gives the socket of its flow.
async fn exchange(client: &UdpSocket, pod: &UdpSocket, words: &[u8]) -> SocketAddr {
    let mut buffer = vec![0; 1 << 16];
    client.send(words).await.unwrap();
    let (length, flow) = soon(pod.recv_from(&mut buffer)).await.unwrap();
    pod.send_to(&buffer[..length], flow).await.unwrap();
    let length = soon(client.recv(&mut buffer)).await.unwrap();
    assert!(buffer[..length] == *words);
    flow
}

#[tokio::test]
async fn a_flow_stays_with_its_pod_while_the_route_leads_there() {
    let (pod, next) = (socket().await, socket().await);
    let world = World::new(&to(&pod)).await;
    let (one, other) = (client(&world).await, client(&world).await);
    let flow = exchange(&one, &pod, b"ahoy").await;
    assert_ne!(exchange(&other, &pod, b"").await, flow);
    world.tell(&to(&pod));
    assert_eq!(exchange(&one, &pod, &[7; 60_000]).await, flow);
    world.tell(&to(&next));
    exchange(&one, &next, b"again").await;
    world.tell(&Told::default());
    soon(world.server.listening().wait_for(|now| now.gateways.ports.is_empty())).await.unwrap();
}

#[tokio::test]
async fn the_flow_that_was_silent_longest_makes_room() {
    let pod = socket().await;
    let world = World::bounded(&to(&pod), Bounds { flows: 2, ..Bounds::default() }).await;
    let (busy, silent, new) = (client(&world).await, client(&world).await, client(&world).await);
    let of_busy = exchange(&busy, &pod, b"1").await;
    let of_silent = exchange(&silent, &pod, b"2").await;
    exchange(&busy, &pod, b"3").await;
    exchange(&new, &pod, b"4").await;
    assert_eq!(exchange(&busy, &pod, b"5").await, of_busy);
    pod.send_to(b"late", of_silent).await.unwrap();
    // Through the same thread of the proxy: what was late would have come before this.
    exchange(&new, &pod, b"6").await;
    exchange(&silent, &pod, b"7").await;
}

#[tokio::test]
async fn datagrams_to_another_address_are_dropped() {
    let pod = socket().await;
    let mut told = to(&pod);
    told.listeners[0].addresses = vec![[127, 0, 0, 2].into()];
    let world = World::new(&told).await;
    socket().await.send_to(b"astray", ("127.0.0.1", world.port)).await.unwrap();
    exchange(&client(&world).await, &pod, b"ahoy").await;
}
