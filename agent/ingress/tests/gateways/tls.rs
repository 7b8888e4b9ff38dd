//! Tests of backend TLS, client certificates and TLS termination for raw streams.

use crate::fixture::{Client, Fixture, ProxyConfig, pod, rule, serve, soon};
use http::Request;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use skiff_ingress::tls::certificates::PemKeyPair;
use skiff_routing::{AltName, Authorities, BackendTls, Listener, Protocol, Rule};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub struct TestCa(CertifiedIssuer<'static, KeyPair>);

impl TestCa {
    pub fn new(name: &str) -> TestCa {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut own = CertificateParams::default();
        own.distinguished_name.push(DnType::CommonName, name);
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        TestCa(CertifiedIssuer::self_signed(own, KeyPair::generate().unwrap()).unwrap())
    }

    /// Issues a certificate for `a.x`, `open.x`, `*.b.x` and `spiffe://x/pod`.
    fn issue(&self) -> PemKeyPair {
        let (mut own, key) = (
            CertificateParams::new(["*.b.x".into(), "a.x".into(), "open.x".into()]).unwrap(),
            KeyPair::generate().unwrap(),
        );
        own.subject_alt_names.push(SanType::URI("spiffe://x/pod".try_into().unwrap()));
        PemKeyPair { certificate: own.signed_by(&key, &self.0).unwrap().pem().into(), key: key.serialize_pem().into() }
    }

    fn roots(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        Arc::new(roots)
    }

    /// A client that trusts this CA. Clones share TLS sessions.
    fn client(&self, own: Option<PemKeyPair>) -> TlsConnector {
        let builder = ClientConfig::builder().with_root_certificates(self.roots());
        Arc::new(match own.map(read) {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
            None => builder.with_no_client_auth(),
        })
        .into()
    }
}

fn read(pair: PemKeyPair) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    (
        vec![CertificateDer::from_pem_slice(&pair.certificate).unwrap()],
        PrivateKeyDer::from_pem_slice(&pair.key).unwrap(),
    )
}

/// A pod with a certificate from `own`, optionally requiring one from `clients`. It reports the SNI and ALPN of each
/// successful handshake.
pub async fn tls_pod(own: &TestCa, clients: Option<&TestCa>) -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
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
            tokio::spawn(serve(stream, mpsc::unbounded_channel().0));
        }
    });
    (at, handshakes)
}

/// A rule that sends SNI `asked.x` and verifies `name` against this CA.
fn secured(path: &str, pod: SocketAddr, name: &str, authority: &str) -> Rule {
    let names = vec![if name.contains("://") { AltName::Uri(name.into()) } else { AltName::Host(name.into()) }];
    let authorities =
        if authority == "System" { Authorities::System } else { Authorities::Named(vec![authority.into()]) };
    let mut rule = rule(path, pod);
    rule.action.shares[0].tls = Some(BackendTls { hostname: "asked.x".into(), names, authorities });
    rule
}

async fn over_tls(world: &Fixture, client: &TlsConnector, name: &'static str) -> Option<Client> {
    let stream = soon(client.connect(name.try_into().unwrap(), world.connect().await)).await.ok()?;
    Some(Client::over(stream).await)
}

async fn status(world: &Fixture, client: &TlsConnector, name: &'static str, host: &str) -> u16 {
    let Some(mut client) = over_tls(world, client, name).await else { return 0 };
    client.get(host, "/").await
}

#[tokio::test]
async fn verifies_backend_against_each_routes_ca() {
    let (own, other) = (TestCa::new("own"), TestCa::new("other"));
    let ((at, _), (plain, mut received)) = (tls_pod(&own, None).await, pod().await);
    // Valid cases run first on the same proxy, so their pooled connections must not be reused by the others.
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
    let world =
        Fixture::new(&ProxyConfig { listeners: vec![Listener::default()], rules, authorities, secrets: vec![] }).await;
    let mut client = world.client().await;
    for (n, case) in cases.iter().enumerate() {
        assert_eq!(client.get("a.x", &format!("/{n}")).await, case.3, "{case:?}");
    }
    assert!(received.try_recv().is_err(), "the backend received a plaintext request");
}

#[tokio::test]
async fn backend_reconnects_after_ca_or_key_change() {
    let (own, other) = (TestCa::new("own"), TestCa::new("other"));
    let (at, mut handshakes) = tls_pod(&own, Some(&other)).await;
    let listener = Listener { client_secret: Some("d/key".into()), ..Listener::default() };
    let mut config = ProxyConfig::new(listener, secured("/", at, "a.x", "ca"));
    (config.authorities, config.secrets) = (vec![("ca", own.0.pem())], vec![("key", other.issue())]);
    let world = Fixture::new(&config).await;
    let mut client = world.client().await;
    for _ in 0..2 {
        let answer = client.send(Request::post("/s/m").header("content-type", "application/grpc"), "hi").await;
        assert_eq!(answer.unwrap().body(), "HTTP/2.0 https://a.x/s/m 2");
        world.configure(&config);
    }
    assert_eq!(client.get("a.x", "/").await, 200);
    let made: Vec<_> = std::iter::from_fn(|| handshakes.try_recv().ok()).collect();
    assert_eq!(made, ["asked.x h2", "asked.x http/1.1"]);
    for (changed, expect) in [
        (ProxyConfig { authorities: vec![("ca", other.0.pem())], ..config.clone() }, 502),
        (config.clone(), 200),
        (ProxyConfig { secrets: vec![("key", own.issue())], ..config.clone() }, 502),
        (ProxyConfig { secrets: vec![], ..config.clone() }, 502),
    ] {
        world.configure(&changed);
        assert_eq!(client.get("a.x", "/").await, expect);
    }
}

/// System roots are located through the environment, so this test runs in a subprocess.
#[tokio::test]
async fn trusts_system_roots_when_policy_requests() {
    const FILE: &str = "SKIFF_TEST_AUTHORITIES";
    let Ok(file) = std::env::var(FILE) else {
        let temp = skiff_test_support::temp_dir("roots");
        let file = temp.path().join("authorities.pem");
        let mut again = std::process::Command::new(std::env::current_exe().unwrap());
        let output = again.arg("trusts_system_roots").env(FILE, &file).env("SSL_CERT_FILE", &file).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        return assert!(file.exists() && output.status.success(), "{said}");
    };
    let own = TestCa::new("own");
    std::fs::write(file, own.0.pem()).unwrap();
    let (at, _) = tls_pod(&own, None).await;
    let mut config = ProxyConfig::new(Listener::default(), secured("/", at, "a.x", "System"));
    config.rules.push(secured("/named", at, "a.x", "missing"));
    let world = Fixture::new(&config).await;
    let mut client = world.client().await;
    assert_eq!([client.get("a.x", "/").await, client.get("a.x", "/named").await], [200, 502]);
}

/// `a.x` requires a certificate from the CA `clients`; `open.x` requires none.
async fn guarded(own: &TestCa, clients: &TestCa) -> ProxyConfig {
    let open = Listener {
        host: "open.x".into(),
        protocol: Protocol::Https,
        secrets: vec!["d/tls".into()],
        ..Listener::default()
    };
    let guarded = Listener { host: "a.x".into(), clients: Some(vec!["clients".into()]), ..open.clone() };
    let (authorities, secrets) = (vec![("clients", clients.0.pem())], vec![("tls", own.issue())]);
    ProxyConfig { listeners: vec![guarded, open], rules: vec![rule("/", pod().await.0)], authorities, secrets }
}

#[tokio::test]
async fn requires_client_certificate_from_listener_ca() {
    let (own, clients) = (TestCa::new("own"), TestCa::new("clients"));
    let config = guarded(&own, &clients).await;
    let world = Fixture::new(&config).await;
    let (member, stranger, nobody) =
        (own.client(Some(clients.issue())), own.client(Some(own.issue())), own.client(None));
    assert_eq!(status(&world, &member, "a.x", "a.x").await, 200);
    assert_eq!(status(&world, &stranger, "a.x", "a.x").await, 0);
    assert_eq!(status(&world, &nobody, "a.x", "a.x").await, 0);
    assert_eq!(status(&world, &nobody, "open.x", "open.x").await, 200);
    assert_eq!(status(&world, &nobody, "open.x", "a.x").await, 421);
    world.configure(&ProxyConfig { authorities: vec![], ..config });
    assert_eq!([status(&world, &member, "a.x", "a.x").await, status(&world, &nobody, "a.x", "a.x").await], [0, 0]);
}

#[tokio::test]
async fn ca_change_invalidates_connections_and_sessions() {
    let (own, clients) = (TestCa::new("own"), TestCa::new("clients"));
    let config = guarded(&own, &clients).await;
    let mut open = config.clone();
    open.listeners[0].clients = None;
    let (world, member, nobody) = (Fixture::new(&open).await, own.client(Some(clients.issue())), own.client(None));
    let mut early = over_tls(&world, &nobody, "a.x").await.unwrap();
    assert_eq!(early.get("a.x", "/").await, 200);
    world.configure(&config);
    assert_eq!([early.get("a.x", "/").await, status(&world, &nobody, "a.x", "a.x").await], [421, 0]);
    let mut kept = over_tls(&world, &member, "a.x").await.unwrap();
    assert_eq!(kept.get("a.x", "/").await, 200);
    world.configure(&ProxyConfig { authorities: vec![("clients", own.0.pem() + &clients.0.pem())], ..config.clone() });
    assert_eq!(kept.get("a.x", "/").await, 200, "adding a CA does not invalidate the existing one");
    world.configure(&ProxyConfig { authorities: vec![("clients", own.0.pem())], ..config });
    assert_eq!([kept.get("a.x", "/").await, status(&world, &member, "a.x", "a.x").await], [421, 0]);
}

#[tokio::test]
async fn terminates_tls_and_forwards_raw_bytes() {
    let own = TestCa::new("own");
    let ((plain, mut received), (secure, mut handshakes)) = (pod().await, tls_pod(&own, None).await);
    let listener = Listener { protocol: Protocol::TlsTerminated, secrets: vec!["d/tls".into()], ..Listener::default() };
    let mut config = ProxyConfig::new(listener, rule("", plain));
    (config.authorities, config.secrets) = (vec![("ca", own.0.pem())], vec![("tls", own.issue())]);
    let (world, client) = (Fixture::new(&config).await, own.client(None));
    assert_eq!(status(&world, &client, "a.x", "any").await, 200);
    assert_eq!(received.try_recv().unwrap().headers().len(), 1, "nothing but the host");
    config.rules = vec![secured("", secure, "a.x", "ca")];
    world.configure(&config);
    assert_eq!(status(&world, &client, "a.x", "any").await, 200);
    assert_eq!(handshakes.try_recv().unwrap(), "asked.x -");
    // TLS passthrough does not add backend TLS.
    config.listeners[0].protocol = Protocol::Tls;
    world.configure(&config);
    assert_eq!(status(&world, &client, "a.x", "any").await, 200);
    assert_eq!(handshakes.try_recv().unwrap(), "a.x -");
}
