//! Which families of addresses a local cluster has, and what its servers and agents are told for that.

use skiff_local::plan::address6;
use std::net::{IpAddr, Ipv4Addr};

#[derive(clap::ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Families {
    #[default]
    Ipv4,
    Ipv6,
    /// Both, IPv4 first
    Dual,
}

impl Families {
    fn choose<T>(self, four: T, six: T) -> Vec<T> {
        match self {
            Families::Ipv4 => vec![four],
            Families::Ipv6 => vec![six],
            Families::Dual => vec![four, six],
        }
    }

    /// By which the node at this address of the switch is known; never none.
    pub fn addresses(self, at: Ipv4Addr) -> Vec<IpAddr> {
        self.choose(at.into(), address6(at))
    }

    /// A server's flags; `at`: its address at the switch. Load balancers get four that no node has.
    pub fn ranges(self, at: Ipv4Addr) -> [String; 3] {
        let pool = Ipv4Addr::from_bits(at.to_bits() & !0xff | skiff_local::plan::POOL_HOST);
        [
            format!("--load-balancer-pool={pool}/30,{}/126", address6(pool)),
            format!("--cluster-cidr={}", self.choose("10.42.0.0/16", "fd00:42::/56").join(",")),
            format!("--service-cidr={}", self.choose("10.43.0.0/16", "fd00:43::/112").join(",")),
        ]
    }

    /// A directory that had a cluster keeps its families: they are in its objects. Any other gets these.
    pub fn kept_in(self, dir: &std::path::Path) -> anyhow::Result<Families> {
        let file = dir.join("families");
        if dir.join("s1").exists() {
            return Ok(serde_json::from_slice(&std::fs::read(file).unwrap_or_default()).unwrap_or_default());
        }
        std::fs::write(file, serde_json::to_vec(&self)?)?;
        Ok(self)
    }
}
