//! Whose certificates are believed, of pods and of clients, and TLS that ends at the node with anything inside.

use std::net::SocketAddr;
use std::sync::Arc;

use http::Request;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use skiff_ingress::certificates::Pair;
use skiff_routing::{AltName, Authorities, BackendTls, Listener, Protocol, Rule};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::world::{Client, Told, World, answer, pod, rule, soon};

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new(name: &str) -> Authority {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut own = CertificateParams::default();
        own.distinguished_name.push(DnType::CommonName, name);
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority(CertifiedIssuer::self_signed(own, KeyPair::generate().unwrap()).unwrap())
    }

    /// For `a.x`, `open.x`, `*.b.x` and `spiffe://x/pod`.
    fn issue(&self) -> Pair {
        let (mut own, key) = (
            CertificateParams::new(["*.b.x".into(), "a.x".into(), "open.x".into()]).unwrap(),
            KeyPair::generate().unwrap(),
        );
        own.subject_alt_names.push(SanType::URI("spiffe://x/pod".try_into().unwrap()));
        Pair { certificate: own.signed_by(&key, &self.0).unwrap().pem().into(), key: key.serialize_pem().into() }
    }

    fn roots(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        Arc::new(roots)
    }

    /// A client that believes this authority. Its copies share their sessions.
    fn client(&self, own: Option<Pair>) -> TlsConnector {
        let builder = ClientConfig::builder().with_root_certificates(self.roots());
        Arc::new(match own.map(read) {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
            None => builder.with_no_client_auth(),
        })
        .into()
    }
}

fn read(pair: Pair) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    (
        vec![CertificateDer::from_pem_slice(&pair.certificate).unwrap()],
        PrivateKeyDer::from_pem_slice(&pair.key).unwrap(),
    )
}

/// A pod with a certificate of `own`, which may ask for one of `clients`. It tells the name and the protocol of each handshake that succeeds.
async fn tls_pod(own: &Authority, clients: Option<&Authority>) -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
    let verifier = clients.map(|clients| WebPkiClientVerifier::builder(clients.roots()).build().unwrap());
    let builder = ServerConfig::builder()
        .with_client_cert_verifier(verifier.unwrap_or_else(WebPkiClientVerifier::no_client_auth));
    let (chain, key) = read(own.issue());
    let mut config = builder.with_single_cert(chain, key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let (acceptor, listener) = (TlsAcceptor::from(Arc::new(config)), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (at, (tell, handshakes)) = (listener.local_addr().unwrap(), mpsc::unbounded_channel());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            let (_, session) = stream.get_ref();
            let protocol = String::from_utf8_lossy(session.alpn_protocol().unwrap_or(b"-"));
            let _ = tell.send(format!("{} {protocol}", session.server_name().unwrap()));
            tokio::spawn(answer(stream, mpsc::unbounded_channel().0));
        }
    });
    (at, handshakes)
}

/// A rule whose pod is asked for `asked.x`, and must prove `name` by this authority.
fn secured(path: &str, pod: SocketAddr, name: &str, authority: &str) -> Rule {
    let names = vec![if name.contains("://") { AltName::Uri(name.into()) } else { AltName::Host(name.into()) }];
    let authorities =
        if authority == "System" { Authorities::System } else { Authorities::Named(vec![authority.into()]) };
    let mut rule = rule(path, pod);
    rule.action.shares[0].tls = Some(BackendTls { hostname: "asked.x".into(), names, authorities });
    rule
}

async fn over_tls(world: &World, client: &TlsConnector, name: &'static str) -> Option<Client> {
    let stream = soon(client.connect(name.try_into().unwrap(), world.connect().await)).await.ok()?;
    Some(Client::over(stream).await)
}

async fn status(world: &World, client: &TlsConnector, name: &'static str, host: &str) -> u16 {
    let Some(mut client) = over_tls(world, client, name).await else { return 0 };
    client.get(host, "/").await
}

#[tokio::test]
async fn a_pod_must_prove_a_name_by_the_authority_of_each_route() {
    let (own, other) = (Authority::new("own"), Authority::new("other"));
    let ((at, _), (plain, mut heard)) = (tls_pod(&own, None).await, pod().await);
    // All on one proxy, the good ones first: their connections are kept, and must not be lent to the others.
    let cases = [
        (at, "a.x", "own", 200),
        (at, "c.b.x", "own", 200),
        (at, "*.b.x", "own", 200),
        (at, "spiffe://x/pod", "own", 200),
        (at, "spiffe://x/other", "own", 502),
        (at, "asked.x", "own", 502),
        (at, "a.x", "other", 502),
        (at, "a.x", "missing", 502),
        (at, "a.x", "System", 502),
        (plain, "a.x", "own", 502),
    ];
    let rules = cases.iter().enumerate().map(|(n, case)| secured(&format!("/{n}"), case.0, case.1, case.2)).collect();
    let authorities = vec![("own", own.0.pem()), ("other", other.0.pem())];
    let world = World::new(&Told { listeners: vec![Listener::default()], rules, authorities, secrets: vec![] }).await;
    let mut client = world.client().await;
    for (n, case) in cases.iter().enumerate() {
        assert_eq!(client.get("a.x", &format!("/{n}")).await, case.3, "{case:?}");
    }
    assert!(heard.try_recv().is_err(), "it was asked in the clear");
}

#[tokio::test]
async fn a_connection_to_a_pod_lasts_as_long_as_its_authority_and_its_key() {
    let (own, other) = (Authority::new("own"), Authority::new("other"));
    let (at, mut handshakes) = tls_pod(&own, Some(&other)).await;
    let listener = Listener { client_secret: Some("d/key".into()), ..Listener::default() };
    let mut told = Told::new(listener, secured("/", at, "a.x", "ca"));
    (told.authorities, told.secrets) = (vec![("ca", own.0.pem())], vec![("key", other.issue())]);
    let world = World::new(&told).await;
    let mut client = world.client().await;
    for _ in 0..2 {
        let answer = client.send(Request::post("/s/m").header("content-type", "application/grpc"), "hi").await;
        assert_eq!(answer.unwrap().body(), "HTTP/2.0 https://a.x/s/m 2");
        world.tell(&told);
    }
    assert_eq!(client.get("a.x", "/").await, 200);
    let made: Vec<_> = std::iter::from_fn(|| handshakes.try_recv().ok()).collect();
    assert_eq!(made, ["asked.x h2", "asked.x http/1.1"]);
    for (changed, expect) in [
        (Told { authorities: vec![("ca", other.0.pem())], ..told.clone() }, 502),
        (told.clone(), 200),
        (Told { secrets: vec![("key", own.issue())], ..told.clone() }, 502),
        (Told { secrets: vec![], ..told.clone() }, 502),
    ] {
        world.tell(&changed);
        assert_eq!(client.get("a.x", "/").await, expect);
    }
}

/// The machine's authorities are found by the environment, which only a process of its own can have for itself.
#[tokio::test]
async fn the_authorities_of_the_machine_are_believed_where_a_policy_says_so() {
    const FILE: &str = "SKIFF_TEST_AUTHORITIES";
    let Ok(file) = std::env::var(FILE) else {
        let file = format!("{}/authorities-{}.pem", env!("CARGO_TARGET_TMPDIR"), std::process::id());
        let mut again = std::process::Command::new(std::env::current_exe().unwrap());
        let output = again.arg("of_the_machine").env(FILE, &file).env("SSL_CERT_FILE", &file).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        return assert!(std::fs::remove_file(file).is_ok() && output.status.success(), "{said}");
    };
    let own = Authority::new("own");
    std::fs::write(file, own.0.pem()).unwrap();
    let (at, _) = tls_pod(&own, None).await;
    let mut told = Told::new(Listener::default(), secured("/", at, "a.x", "System"));
    told.rules.push(secured("/named", at, "a.x", "missing"));
    let world = World::new(&told).await;
    let mut client = world.client().await;
    assert_eq!([client.get("a.x", "/").await, client.get("a.x", "/named").await], [200, 502]);
}

/// `a.x` for the clients of the authority `clients`, and `open.x` for all.
async fn guarded(own: &Authority, clients: &Authority) -> Told {
    let open = Listener {
        host: "open.x".into(),
        protocol: Protocol::Https,
        secrets: vec!["d/tls".into()],
        ..Listener::default()
    };
    let guarded = Listener { host: "a.x".into(), clients: Some(vec!["clients".into()]), ..open.clone() };
    let (authorities, secrets) = (vec![("clients", clients.0.pem())], vec![("tls", own.issue())]);
    Told { listeners: vec![guarded, open], rules: vec![rule("/", pod().await.0)], authorities, secrets }
}

#[tokio::test]
async fn a_client_must_show_a_certificate_of_the_listeners_authority() {
    let (own, clients) = (Authority::new("own"), Authority::new("clients"));
    let told = guarded(&own, &clients).await;
    let world = World::new(&told).await;
    let (member, stranger, nobody) =
        (own.client(Some(clients.issue())), own.client(Some(own.issue())), own.client(None));
    assert_eq!(status(&world, &member, "a.x", "a.x").await, 200);
    assert_eq!(status(&world, &stranger, "a.x", "a.x").await, 0);
    assert_eq!(status(&world, &nobody, "a.x", "a.x").await, 0);
    assert_eq!(status(&world, &nobody, "open.x", "open.x").await, 200);
    assert_eq!(status(&world, &nobody, "open.x", "a.x").await, 421);
    world.tell(&Told { authorities: vec![], ..told });
    assert_eq!([status(&world, &member, "a.x", "a.x").await, status(&world, &nobody, "a.x", "a.x").await], [0, 0]);
}

#[tokio::test]
async fn neither_a_connection_nor_a_session_outlasts_a_change_of_authority() {
    let (own, clients) = (Authority::new("own"), Authority::new("clients"));
    let told = guarded(&own, &clients).await;
    let mut open = told.clone();
    open.listeners[0].clients = None;
    let (world, member, nobody) = (World::new(&open).await, own.client(Some(clients.issue())), own.client(None));
    let mut early = over_tls(&world, &nobody, "a.x").await.unwrap();
    assert_eq!(early.get("a.x", "/").await, 200);
    world.tell(&told);
    assert_eq!([early.get("a.x", "/").await, status(&world, &nobody, "a.x", "a.x").await], [421, 0]);
    let mut kept = over_tls(&world, &member, "a.x").await.unwrap();
    assert_eq!(kept.get("a.x", "/").await, 200);
    world.tell(&Told { authorities: vec![("clients", own.0.pem() + &clients.0.pem())], ..told.clone() });
    assert_eq!(kept.get("a.x", "/").await, 200, "one more authority takes nothing away");
    world.tell(&Told { authorities: vec![("clients", own.0.pem())], ..told });
    assert_eq!([kept.get("a.x", "/").await, status(&world, &member, "a.x", "a.x").await], [421, 0]);
}

#[tokio::test]
async fn tls_ends_at_the_node_and_what_is_inside_goes_on_untouched() {
    let own = Authority::new("own");
    let ((plain, mut heard), (secure, mut handshakes)) = (pod().await, tls_pod(&own, None).await);
    let listener = Listener { protocol: Protocol::TlsTerminated, secrets: vec!["d/tls".into()], ..Listener::default() };
    let mut told = Told::new(listener, rule("", plain));
    (told.authorities, told.secrets) = (vec![("ca", own.0.pem())], vec![("tls", own.issue())]);
    let (world, client) = (World::new(&told).await, own.client(None));
    assert_eq!(status(&world, &client, "a.x", "any").await, 200);
    assert_eq!(heard.try_recv().unwrap().headers().len(), 1, "nothing but the host");
    told.rules = vec![secured("", secure, "a.x", "ca")];
    world.tell(&told);
    assert_eq!(status(&world, &client, "a.x", "any").await, 200);
    assert_eq!(handshakes.try_recv().unwrap(), "asked.x -");
    // The client's own TLS is not wrapped in another.
    told.listeners[0].protocol = Protocol::Tls;
    world.tell(&told);
    assert_eq!(status(&world, &client, "a.x", "any").await, 200);
    assert_eq!(handshakes.try_recv().unwrap(), "a.x -");
}
