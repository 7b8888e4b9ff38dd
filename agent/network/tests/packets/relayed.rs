//! Tests of the user-space Service proxy, which runs on kernels without nftables.

use crate::nodes::{of_families, path_of, pod, request, serve, two_nodes, until};
use crate::policies::{allowed, policies, tcp};
use crate::{SERVICE, SERVICE6, service, tally};
use skiff_netlink::netns;
use skiff_network::policies::state::Isolation;
use skiff_network::{HostPort, Overlay, PodNetworkOptions, Protocol, ServiceState};
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::Duration;

/// Makes `socket` fail as on such a kernel, for this thread and its children.
fn lose_netfilter() {
    let step = |code: u32, k: u32, otherwise| libc::sock_filter { code: code as u16, jt: 0, jf: otherwise, k };
    let (load, equal) = (libc::BPF_LD | libc::BPF_ABS, libc::BPF_JMP | libc::BPF_JEQ);
    let mut steps = [
        step(load, 0, 0),
        step(equal, libc::SYS_socket as u32, 3),
        step(load, 32, 0),
        step(equal, libc::NETLINK_NETFILTER as u32, 1),
        step(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EPROTONOSUPPORT as u32, 0),
        step(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: the kernel copies the program during the call.
    assert_eq!(unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &filter) }, 0);
}

/// Runs on a separate thread, so that other tests are unaffected.
fn without_nftables(test: impl AsyncFnOnce() + Send + 'static) {
    let thread = std::thread::spawn(move || {
        lose_netfilter();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test());
    });
    thread.join().unwrap();
}

#[test]
#[ignore = "needs root"]
fn agent_relays_connections() {
    without_nftables(async || {
        for (family, web) in [("4", (SERVICE, 80)), ("6", (SERVICE6, 80))] {
            let [one, two] = of_families("relayed", Overlay::Auto, family, family).await;
            assert!(one.network.degraded_warning().unwrap().contains("no nftables"));
            let port = HostPort { host_ip: None, host_port: 8081, container_port: 8080, protocol: Protocol::Tcp };
            let (a, b) = (pod(&one, "pod-a", vec![port]).await, pod(&two, "pod-b", vec![]).await);
            serve(&a.namespace, 8080, "a");
            serve(&b.namespace, 8080, "b");
            serve(&one.namespace, 80, "the node");
            let lead = async |to: &[_], sticky| {
                one.network.set_services(service(to, Protocol::Tcp, Some(30080), sticky)).await.unwrap()
            };
            lead(&[a.ip, b.ip], None).await;
            for (from, to) in [(&*a.namespace, web), (&one.namespace, web), (&two.namespace, (one.ip, 30080))] {
                assert_eq!(tally(from, to, 4).into_keys().collect::<Vec<_>>(), ["a", "b"]);
            }
            assert!(request(&two.namespace, (one.ip, 8081)).unwrap().starts_with("a "));
            lead(&[], None).await;
            until("the connection is refused", || {
                request(&a.namespace, web).is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused)
            });
            one.network.set_services(ServiceState::default()).await.unwrap();
            assert!(!tcp(&a.namespace, web));
            lead(&[a.ip, b.ip], Some(10)).await;
            assert_eq!(tally(&a.namespace, web, 6).len(), 1);
            one.network.teardown().await.unwrap();
        }
    });
}

#[test]
#[ignore = "needs root"]
fn datagrams_follow_their_endpoints() {
    without_nftables(async || {
        let [one, two] = two_nodes("relayed-udp", Overlay::Auto).await;
        let pods =
            [pod(&one, "pod-a", vec![]).await, pod(&one, "pod-b", vec![]).await, pod(&two, "pod-c", vec![]).await];
        let [client, servers @ ..] = pods.each_ref().map(|pod| {
            let socket = netns::inside_file(&pod.namespace, || UdpSocket::bind((pod.ip, 8080)).unwrap()).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            socket
        });
        client.connect((SERVICE, 80)).unwrap();
        for server in servers {
            let ip = server.local_addr().unwrap().ip();
            one.network.set_services(service(&[ip], Protocol::Udp, None, None)).await.unwrap();
            client.send(&[1; 3000]).unwrap();
            let (length, from) = server.recv_from(&mut [0; 4096]).unwrap();
            server.send_to(&[2; 2000], from).unwrap();
            assert_eq!((length, client.recv(&mut [0; 4096]).unwrap()), (3000, 2000));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn an_isolated_pod_gets_no_network() {
    without_nftables(async || {
        let [one, _two] = two_nodes("relayed-policies", Overlay::Auto).await;
        let (a, b) = (pod(&one, "pod-a", vec![]).await, pod(&one, "pod-b", vec![]).await);
        serve(&a.namespace, 80, "a");
        let isolated = policies(Isolation { ingress: allowed(&[]), egress: None }, &[]);
        one.network.set_policies(isolated.clone()).await.unwrap();
        assert!(!tcp(&b.namespace, (a.ip, 80)));
        one.network.set_policies(policies(Isolation::default(), &[])).await.unwrap();
        // The peer veth takes a moment to see the link come up.
        until("the pod responds again", || request(&b.namespace, (a.ip, 80)).is_ok());
        one.network.detach("pod-a").await.unwrap();
        one.network.set_policies(isolated).await.unwrap();
        let refused =
            one.network.attach("pod-a", &path_of(&a.namespace), PodNetworkOptions::default()).await.unwrap_err();
        assert!(refused.to_string().contains("load the module nf_tables"), "{refused}");
    });
}
