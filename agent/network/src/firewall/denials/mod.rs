//! Makes a host firewall's explicit denials close published ports to outsiders, and not to pods.
//!
//! A published port is translated and forwarded, so it never reaches the input chain in which `ufw deny 5432` is. Skiff
//! therefore reads the firewall (`from_nftables`, `from_legacy`), selects its explicit denials (`plan`), and repeats
//! them in its own table (`table`). A denial in a forward chain has the opposite fault: it also drops traffic between
//! pods. Such a chain gets a first rule that accepts that traffic.

mod from_legacy;
mod from_nftables;
mod inbound;
mod operand;
mod plan;
mod restrictions;
mod rule;
mod table;
mod xtables;

pub use inbound::Admission;
pub use restrictions::Restrictions;
pub use table::{Enforcement, Scope};

use super::placement::Hook;
use super::{firewalld, legacy, nftables};
use crate::config::Protocol;
use crate::observed::Repairs;
use crate::values::Values;
use anyhow::Result;
use from_nftables::Reader;
use inbound::Inbound;
use plan::Step;
use rule::{Condition, Field};
use skiff_netlink::nft::{Family, FilterChain, Nft};
use skiff_netlink::route::Rt;
use std::collections::{BTreeMap, BTreeSet};

/// A denial of a published port that depends on a condition which Skiff cannot evaluate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bypass {
    pub port: u16,
    pub protocol: Protocol,
    pub firewall: String,
    pub chain: String,
    pub condition: String,
}

/// An input or forward chain of the host, in one IP family.
pub struct HostChain {
    /// `None` for iptables-legacy.
    base: Option<FilterChain>,
    family: Family,
    hook: Hook,
    steps: Vec<Step>,
    rules: Inbound,
}

/// What the host's firewall does to the connections of other machines.
#[derive(Debug, Default)]
pub struct Effects {
    pub bypasses: BTreeSet<Bypass>,
    pub restrictions: Restrictions,
    /// The input chains of the cluster's first IP family.
    inputs: Vec<Inbound>,
}

impl Effects {
    pub(super) fn of(chains: Vec<HostChain>, mut restrictions: Restrictions, scope: &Scope) -> Effects {
        let bypasses = bypasses(&chains, scope);
        for chain in &chains {
            restrictions.add(chain.hook, &chain.steps);
        }

        let family = scope.pods.first().map(|range| Family::of(range.base()));
        let inputs = chains.into_iter().filter(|chain| chain.hook == Hook::Input && Some(chain.family) == family);
        Effects { bypasses, restrictions, inputs: inputs.map(|chain| chain.rules).collect() }
    }

    /// For a TCP port on which the host itself listens. A connection must pass every chain.
    pub fn admission(&self, port: u16) -> Admission {
        self.inputs.iter().map(|input| input.admission(port)).max().unwrap_or(Admission::Open)
    }
}

/// Reads the host's chains. A failure of iptables-legacy goes to `repairs`, so that nftables is still honoured.
pub fn read(nft: &mut Nft, scope: &Scope, repairs: &mut Repairs) -> Result<Vec<HostChain>> {
    let families: BTreeSet<_> = scope.pods.iter().map(|range| Family::of(range.base())).collect();
    let hooks = if scope.has_plugins { &[Hook::Input][..] } else { &[Hook::Input, Hook::Forward] };
    let devices = Rt::open()?.links()?.into_iter().map(|link| (link.index, link.name)).collect();
    let mut found = Vec::new();

    for base in nft.filter_chains()?.iter().filter(|base| nftables::is_firewall(&base.table)) {
        let Some(&hook) = hooks.iter().find(|hook| **hook as u32 == base.hook) else { continue };
        // Its forward chain accepts published ports and cluster traffic before any zone.
        if (hook == Hook::Forward && firewalld::is_firewalld_table(&base.table)) || nft.is_dormant(&base.table)? {
            continue;
        }

        for &family in families.iter().filter(|family| [Family::Inet, **family].contains(&base.table.family)) {
            let chains = Reader { nft, table: &base.table, family, devices: &devices }.chains(&base.name)?;
            let steps = plan::steps(&chains, &base.name);
            let rules = Inbound { chains, start: base.name.clone(), drops: base.drops };
            found.push(HostChain { base: Some(base.clone()), family, hook, steps, rules });
        }
    }

    for family in families.into_iter().filter(|family| legacy::is_loaded(*family)) {
        match legacy::list(family) {
            Ok(listing) => found.extend(hooks.iter().map(|&hook| {
                let chains = from_legacy::parse(&listing);
                let steps = plan::steps(&chains, hook.chain());
                let policy = format!("-P {} DROP", hook.chain());
                let drops = listing.lines().any(|line| line == policy);
                let rules = Inbound { chains, start: hook.chain().into(), drops };
                HostChain { base: None, family, hook, steps, rules }
            })),
            Err(error) => repairs.failed.push(format!("its copy of the denials in iptables-legacy ({error})")),
        }
    }
    Ok(found)
}

/// The denials of prerouting chains, which the kernel applies to published ports by itself.
pub fn read_prerouting(nft: &mut Nft) -> Restrictions {
    // A failure must not keep the other denials from being applied.
    try_read_prerouting(nft).unwrap_or_else(|error| {
        tracing::debug!("cannot read the firewall's prerouting chains, so no published port accepts IPv6: {error:#}");
        Restrictions::unknown()
    })
}

fn try_read_prerouting(nft: &mut Nft) -> Result<Restrictions> {
    let family = Family::Ipv4;
    let mut restrictions = Restrictions::default();
    let mut bases = nft.filter_chains()?;
    bases.retain(|base| {
        base.hook == libc::NF_INET_PRE_ROUTING as u32
            && nftables::is_firewall(&base.table)
            && [Family::Inet, family].contains(&base.table.family)
    });

    // Like an input chain, one that runs before NAT has the published port. A later one is rare.
    for base in &bases {
        let devices = Rt::open()?.links()?.into_iter().map(|link| (link.index, link.name)).collect();
        let chains = Reader { nft, table: &base.table, family, devices: &devices }.chains(&base.name)?;
        restrictions.add(Hook::Input, &plan::steps(&chains, &base.name));
    }

    for listing in legacy::list_prerouting_tables(family)? {
        restrictions.add(Hook::Input, &plan::steps(&from_legacy::parse(&listing), "PREROUTING"));
    }
    Ok(restrictions)
}

impl HostChain {
    /// The denials of a forward chain that can match the cluster's traffic: those that name only its sources, and the
    /// others.
    fn denials_of_insiders(&self, scope: &Scope) -> (Vec<Vec<&Condition>>, Vec<Vec<&Condition>>) {
        let pods = Values::addresses(self.family, scope.pods.clone());
        let insiders = Values::addresses(self.family, scope.insiders.clone());
        let outsiders = insiders.clone().inverted_if(true);
        let can_match = |denial: &[&Condition], field, addresses: &Values| {
            denial.iter().filter_map(|condition| condition.values(field)).all(|values| values.overlaps(addresses))
        };

        let mut denials = if self.hook == Hook::Forward { plan::denials(&self.steps) } else { Vec::new() };
        denials.retain(|denial| {
            can_match(denial, Field::Source, &insiders) && can_match(denial, Field::Destination, &pods)
        });
        denials.into_iter().partition(|denial| !can_match(denial, Field::Source, &outsiders))
    }

    fn needs_exemption(&self, scope: &Scope) -> bool {
        !self.denials_of_insiders(scope).1.is_empty()
    }

    /// The name by which the user knows the firewall that has `chain`.
    fn firewall(&self, chain: &str) -> String {
        match &self.base {
            _ if chain.starts_with("ufw") => "ufw".into(),
            None => "iptables-legacy".into(),
            Some(base) if firewalld::is_firewalld_table(&base.table) => "firewalld".into(),
            Some(base) if nftables::is_iptables(base) => "iptables".into(),
            Some(base) => format!("the nftables table {}", base.table),
        }
    }
}

/// The chains that Skiff's table needs, for the families that need any.
pub fn enforcement(chains: &[HostChain], scope: &Scope, may_accept: bool) -> BTreeMap<Family, Enforcement> {
    let mut by_family = BTreeMap::new();
    for chain in chains {
        let entry = by_family
            .entry(chain.family)
            .or_insert_with(|| Enforcement { scope: scope.clone(), ..Enforcement::default() });
        let steps = plan::enforced(&chain.steps, chain.hook);

        // As a copy of its own, an exception for the one port cannot override a denial of the other.
        let mut with_node_ports = steps.clone();
        plan::add_node_ports(&mut with_node_ports, &scope.node_ports);
        if with_node_ports != steps {
            entry.copies.push((chain.hook, with_node_ports));
        }
        if !steps.is_empty() {
            entry.copies.push((chain.hook, steps));
        }
    }

    if may_accept && chains.iter().any(|chain| chain.needs_exemption(scope)) {
        for (family, entry) in &mut by_family {
            let of_family = chains.iter().filter(|chain| chain.family == *family);
            let aimed = of_family.flat_map(|chain| chain.denials_of_insiders(scope).0);
            entry.exempt_unless = Some(aimed.map(|denial| denial.into_iter().cloned().collect()).collect());
        }
    }

    by_family.retain(|_, entry| !entry.copies.is_empty() || entry.exempt_unless.is_some());
    by_family
}

/// Adds the first rule to the forward chains that need it, and removes it from the others.
pub fn exempt(nft: &mut Nft, chains: &[HostChain], scope: &Scope, repairs: &mut Repairs) -> Result<()> {
    for chain in chains.iter().filter(|chain| chain.hook == Hook::Forward) {
        let Some(base) = &chain.base else {
            legacy::exempt(chain.family, chain.needs_exemption(scope), repairs);
            continue;
        };

        let is_needed = chains.iter().any(|other| other.base == chain.base && other.needs_exemption(scope));
        nftables::exempt(nft, base, is_needed, repairs)?;
    }
    Ok(())
}

/// The kernel evaluates forward chains itself, so only input chains are bypassed.
fn bypasses(chains: &[HostChain], scope: &Scope) -> BTreeSet<Bypass> {
    let mut found = BTreeSet::new();
    for host_chain in chains.iter().filter(|chain| chain.hook == Hook::Input && plan::has_doubts(&chain.steps)) {
        for &(protocol, port) in &scope.published {
            if let Some(plan::Doubt { chain, condition }) = plan::bypass(&host_chain.steps, (protocol, port)).cloned() {
                found.insert(Bypass { port, protocol, firewall: host_chain.firewall(&chain), chain, condition });
            }
        }
    }
    found
}
