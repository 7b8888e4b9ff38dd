//! What the API server is told when it starts.

use crate::admission::AdmissionOptions;
use crate::audit::AuditOptions;
use crate::auth::jwt::TokenSigner;
use crate::auth::oidc::SignInOptions;
use crate::auth::webhooks::AuthorizerOptions;
use crate::beside::Service;
use crate::bounds::Bounds;
use crate::outside::Outside;
use futures_util::future::BoxFuture;
use skiff_api::status::Status;
use skiff_api::usage::Usage;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// Options of one API server. All servers of a cluster need the same ranges, issuer and key.
#[derive(Clone, Debug)]
pub struct Config {
    /// CSV lines `token,user,uid[,"group1,group2"]`, as kube-apiserver's `--token-auth-file`.
    pub token_file: Option<PathBuf>,
    /// Whose tokens are taken beside those of the cluster.
    pub sign_in: SignInOptions,
    /// Who decides what users may do.
    pub authorizers: AuthorizerOptions,
    /// Rules for writes that are in force beside the usual ones.
    pub admission: AdmissionOptions,
    /// Who hears of requests, and of which; None: nobody.
    pub audit: Option<AuditOptions>,
    /// Where cluster IPs come from; the first address is the `kubernetes` Service's.
    pub service_cidr: Cidr,
    /// The same of the other family, in a cluster that has both.
    pub second_service_cidr: Option<Cidr>,
    /// Ports for NodePort Services, both ends included.
    pub node_port_range: (u16, u16),
    /// The addresses of `--load-balancer-pool`, which Services cannot name as `externalIPs`.
    pub balancer_pool: Vec<IpAddr>,
    /// Whether requests without credentials are let in as `system:anonymous` (who may only see health and version).
    pub anonymous: bool,
    /// Signs and checks service account tokens.
    pub tokens: Arc<TokenSigner>,
    /// What service account tokens are for when nobody asks otherwise; the issuer when empty.
    pub audiences: Vec<String>,
    /// The cluster CA, for those who ask where to find trust.
    pub ca_pem: String,
    /// Where clients reach the API: `host:port`, shown in discovery; the listener's address when empty.
    pub advertise: String,
    /// Where this server's API is: what the `kubernetes` Service leads to while the store's members tell no address of theirs.
    pub endpoints: Vec<std::net::SocketAddr>,
    /// Where each node answers DNS: an address of the Services' range, shown as the Service `kube-system/kube-dns`. None: nobody does.
    pub cluster_dns: Option<IpAddr>,
    /// Whether controllers run elsewhere in this process: without them, nothing makes the default accounts.
    pub controllers: bool,
    /// Whom the listener trusts, as it stands: it is told of the front proxies' authority, and extension servers are told of it. None: front proxies are not known
    /// here, and extension servers are told of `ca_pem`.
    pub trust: Option<skiff_identity::Trust>,
    /// Whether a certificate of the cluster's authority is still good: asked for every request that comes with one.
    pub certificates: Option<CertificateCheck>,
    /// What the rest of the process counts, in the Prometheus text format: joined to `/metrics`.
    pub further_metrics: Option<FurtherMetrics>,
    /// What nodes and pods use, as far as nodes tell this server.
    pub usage: Option<UsageSource>,
    /// Answers what is asked below `/skiff/`, by whoever RBAC lets (`nonResourceURLs`).
    pub own_paths: Option<OwnPaths>,
    /// What is served beside the API: a registry of images.
    pub beside: Option<Service>,
    /// How much of the server clients may hold.
    pub bounds: Bounds,
    /// Time and chance.
    pub outside: Outside,
}

/// Why a client certificate (DER) is good no longer.
type Standing = dyn Fn(&[u8]) -> Result<(), String> + Send + Sync;

/// Says of a client certificate, which TLS has verified, whether it is still good.
#[derive(Clone)]
pub struct CertificateCheck {
    pub check: Arc<Standing>,
    /// Changes when certificates that were good may be good no longer: what is open by them is ended then.
    pub moments: tokio::sync::watch::Receiver<u64>,
}

impl std::fmt::Debug for CertificateCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CertificateCheck(..)")
    }
}

/// Writes some metrics.
#[derive(Clone)]
pub struct FurtherMetrics(pub Arc<dyn Fn() -> String + Send + Sync>);

impl std::fmt::Debug for FurtherMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FurtherMetrics(..)")
    }
}

/// Gives the newest figures.
#[derive(Clone)]
pub struct UsageSource(pub Arc<dyn Fn() -> Usage + Send + Sync>);

impl std::fmt::Debug for UsageSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UsageSource(..)")
    }
}

/// Answers a request for a path that is no part of the Kubernetes API: its method in small letters, and the path.
#[derive(Clone)]
pub struct OwnPaths(pub Arc<AnswerPath>);

type AnswerPath = dyn Fn(String, String) -> BoxFuture<'static, Result<serde_json::Value, Status>> + Send + Sync;

impl std::fmt::Debug for OwnPaths {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OwnPaths(..)")
    }
}

impl Config {
    /// The server's own ranges for Services; one that asks for no family gets that of the first.
    pub fn service_cidrs(&self) -> Vec<Cidr> {
        std::iter::once(self.service_cidr).chain(self.second_service_cidr).collect()
    }

    /// Defaults for `tokens`: ranges of the design, anonymous on, no token file.
    pub fn new(tokens: Arc<TokenSigner>) -> Self {
        Config {
            token_file: None,
            sign_in: SignInOptions::default(),
            authorizers: AuthorizerOptions::default(),
            admission: AdmissionOptions::default(),
            audit: None,
            balancer_pool: Vec::new(),
            service_cidr: Cidr { base: IpAddr::from([10, 43, 0, 0]), bits: 16 },
            node_port_range: (30000, 32767),
            anonymous: true,
            tokens,
            audiences: Vec::new(),
            ca_pem: String::new(),
            advertise: String::new(),
            endpoints: Vec::new(),
            cluster_dns: None,
            second_service_cidr: None,
            controllers: true,
            trust: None,
            certificates: None,
            further_metrics: None,
            usage: None,
            own_paths: None,
            beside: None,
            bounds: Bounds::default(),
            outside: Outside::default(),
        }
    }
}

/// A range such as `10.43.0.0/16` or `fd00:43::/112`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    pub base: IpAddr,
    /// Length of the prefix, 8 to 30 (to 126 for IPv6).
    pub bits: u8,
}

impl Cidr {
    /// How many addresses the range has; of a vast one, how many are drawn from.
    pub fn size(&self) -> u32 {
        1 << self.host_bits().min(31)
    }

    /// The address `offset` above the base.
    pub fn nth(&self, offset: u32) -> IpAddr {
        match self.base {
            IpAddr::V4(base) => IpAddr::V4(base.to_bits().saturating_add(offset).into()),
            IpAddr::V6(base) => IpAddr::V6(base.to_bits().saturating_add(offset.into()).into()),
        }
    }

    /// How far an address is above the base, when it is inside.
    pub fn offset(&self, ip: IpAddr) -> Option<u128> {
        number(ip)
            .checked_sub(number(self.base))
            .filter(|above| above >> self.host_bits() == 0 && family(ip) == self.family())
    }

    /// `IPv4` or `IPv6`.
    pub fn family(&self) -> &'static str {
        family(self.base)
    }

    fn host_bits(&self) -> u8 {
        (if self.base.is_ipv4() { 32_u8 } else { 128 }).saturating_sub(self.bits)
    }
}

/// `IPv4` or `IPv6`, as the API calls them.
pub(crate) fn family(ip: IpAddr) -> &'static str {
    if ip.is_ipv4() { "IPv4" } else { "IPv6" }
}

fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

impl std::fmt::Display for Cidr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.base, self.bits)
    }
}

impl std::str::FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = |why: &str| format!("{text:?} is not a range such as 10.43.0.0/16: {why}");
        let (base, bits) = text.split_once('/').ok_or_else(|| bad("there is no /"))?;
        let base: IpAddr = base.parse().map_err(|_| bad("the address cannot be read"))?;
        let bits: u8 = bits.parse().map_err(|_| bad("the length of the prefix cannot be read"))?;
        let range = Cidr { base, bits };
        if bits < 8 || range.host_bits() < 2 {
            return Err(bad("the prefix must have 8 to 30 bits (to 126 for IPv6)"));
        }
        if number(base).trailing_zeros() < range.host_bits().into() {
            return Err(bad("the address has bits below the prefix"));
        }
        Ok(range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges() {
        let cidr: Cidr = "10.43.0.0/16".parse().unwrap();
        assert_eq!((cidr.size(), cidr.nth(10).to_string()), (65536, "10.43.0.10".into()));
        assert_eq!(cidr.offset("10.43.1.0".parse().unwrap()), Some(256));
        assert_eq!(cidr.offset("10.44.0.0".parse().unwrap()), None);
        let vast: Cidr = "fd43::/64".parse().unwrap();
        assert_eq!((vast.size(), vast.nth(10).to_string()), (1 << 31, "fd43::a".into()));
        assert_eq!(["fd43::1:0:0", "fd43:0:0:1::"].map(|ip| vast.offset(ip.parse().unwrap())), [Some(1 << 32), None]);
        assert_eq!(cidr.offset("::a2b:1".parse().unwrap()), None);
        for bad in ["fd43::/127", "fd43::/200", "10.43.0.0", "x/16", "10.43.0.1/16", "10.0.0.0/31"] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad}");
        }
    }
}
