//! Maintains the rule that accepts cluster traffic in the host's iptables-legacy filter table.
//!
//! That table has no netlink interface. Changes are detected from its size and applied with the host's
//! `iptables-legacy`. A policy change does not alter the size, so the rule is added regardless of the policy.

use super::placement::{self, COMMENT, EXEMPT_COMMENT, EXEMPT_MARK, Hook, MARK, Role};
use super::tool;
use crate::observed::Repairs;
use anyhow::{Result, ensure};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use skiff_netlink::nft::Family;
use std::os::fd::AsRawFd as _;

const IPT_SO_GET_INFO: libc::c_int = 64;
/// `struct ipt_getinfo`: the table's name, the offsets of its chains, its rule count and its size.
type Info = [u8; 84];

/// Whether the calling thread's namespace has the table. Any other query would create it.
pub fn is_loaded(family: Family) -> bool {
    has_table(family, "filter")
}

fn has_table(family: Family, table: &str) -> bool {
    let file = if family == Family::Ipv4 { "ip_tables_names" } else { "ip6_tables_names" };
    let names = std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
    names.lines().any(|name| name == table)
}

/// A value that changes when a rule is added or removed.
pub fn fingerprints() -> [Option<Info>; 2] {
    [(Family::Ipv4, AddressFamily::Inet, libc::IPPROTO_IP), (Family::Ipv6, AddressFamily::Inet6, libc::IPPROTO_IPV6)]
        .map(|(family, domain, level)| {
            let socket =
                is_loaded(family).then(|| socket(domain, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw));
            let socket = socket?.ok()?;
            let mut info: Info = [0; _];
            let mut length = size_of::<Info>() as libc::socklen_t;
            info[..6].copy_from_slice(b"filter");
            // SAFETY: the kernel reads and writes at most `length` bytes of `info`.
            let result = unsafe {
                libc::getsockopt(socket.as_raw_fd(), level, IPT_SO_GET_INFO, info.as_mut_ptr().cast(), &raw mut length)
            };
            (result == 0).then_some(info)
        })
}

pub fn reconcile(family: Family, hook: Hook, repairs: &mut Repairs) {
    if let Some(outcome) = ensure_rule(base(family), hook.chain()).transpose() {
        repairs.note(format!("chain {} of {}-legacy", hook.chain(), base(family)), outcome);
    }
}

/// All rules of the table, as `iptables -S` prints them.
pub fn list(family: Family) -> Result<String> {
    tool::run(&program(base(family))?, &["-w", "2", "-S"])
}

/// The same for each loaded table that has a prerouting chain.
pub fn list_prerouting_tables(family: Family) -> Result<Vec<String>> {
    let loaded = ["raw", "mangle"].into_iter().filter(|table| has_table(family, table));
    loaded.map(|table| tool::run(&program(base(family))?, &["-w", "2", "-t", table, "-S"])).collect()
}

/// Adds or removes the first rule of the forward chain, which accepts traffic inside the cluster.
pub fn exempt(family: Family, is_needed: bool, repairs: &mut Repairs) {
    if let Some(outcome) = program(base(family)).and_then(|program| set_exemption(&program, is_needed)).transpose() {
        repairs.note(format!("the start of chain FORWARD of {}-legacy", base(family)), outcome);
    }
}

/// None if nothing had to change.
fn set_exemption(program: &str, is_needed: bool) -> Result<Option<()>> {
    let chain = Hook::Forward.chain();
    let listing = tool::run(program, &["-w", "2", "-S", chain])?;
    let rules = listing.lines().filter(|line| line.starts_with("-A "));
    if placement::is_exemption_in_place(rules.map(|line| line.contains(EXEMPT_COMMENT)), is_needed) {
        return Ok(None);
    }

    for action in listing.matches(EXEMPT_COMMENT).map(|_| "-D").chain(is_needed.then_some("-I")) {
        change(program, &[action, chain], EXEMPT_MARK, EXEMPT_COMMENT)?;
    }
    Ok(Some(()))
}

/// Deletes the accept rules. A host without the program never got any.
pub fn remove() -> Result<()> {
    let loaded = [Family::Ipv4, Family::Ipv6].into_iter().filter(|family| is_loaded(*family));
    for program in loaded.flat_map(|family| program(base(family))) {
        set_exemption(&program, false)?;
        for chain in [Hook::Input.chain(), Hook::Forward.chain()] {
            delete(&program, chain, &roles(&program, chain)?)?;
        }
    }
    Ok(())
}

fn base(family: Family) -> &'static str {
    if family == Family::Ipv4 { "iptables" } else { "ip6tables" }
}

#[derive(Debug, PartialEq)]
enum Backend {
    Legacy,
    Nftables,
}

impl Backend {
    /// Parses the output of `iptables --version`. Versions before 1.8 name no backend.
    fn parse(version: &str) -> Backend {
        if version.contains("nf_tables") { Backend::Nftables } else { Backend::Legacy }
    }
}

fn program(base: &str) -> Result<String> {
    let program = format!("{base}-legacy");
    let Err(error) = tool::run(&program, &["--version"]) else { return Ok(program) };
    // A distribution that has only the legacy variant installs it under the plain name.
    ensure!(tool::run(base, &["--version"]).is_ok_and(|version| Backend::parse(&version) == Backend::Legacy), error);
    Ok(base.to_owned())
}

/// None if the rule is in place.
fn ensure_rule(base: &str, chain: &str) -> Result<Option<()>> {
    let program = program(base)?;
    let roles = roles(&program, chain)?;
    let Some(plan) = placement::plan(&roles) else { return Ok(None) };
    delete(&program, chain, &roles)?;
    let others = roles[..plan.before.unwrap_or(roles.len())].iter().filter(|role| **role != Role::Ours).count();
    change(&program, &["-I", chain, &(others + 1).to_string()], MARK, COMMENT).map(Some)
}

fn roles(program: &str, chain: &str) -> Result<Vec<Role>> {
    let rules = tool::run(program, &["-w", "2", "-S", chain])?;
    Ok(rules.lines().filter(|line| line.starts_with("-A ")).map(role).collect())
}

fn delete(program: &str, chain: &str, roles: &[Role]) -> Result<()> {
    roles.iter().filter(|role| **role == Role::Ours).try_for_each(|_| change(program, &["-D", chain], MARK, COMMENT))
}

/// Inserts or deletes an accept rule.
fn change(program: &str, action: &[&str], mark: u32, comment: &str) -> Result<()> {
    let mark = format!("{mark:#x}/{mark:#x}");
    let rule = ["-m", "mark", "--mark", &mark, "-m", "comment", "--comment", comment, "-j", "ACCEPT"];
    tool::run(program, &[&["-w", "2"], action, &rule].concat()).map(drop)
}

/// `line` is one rule of `iptables -S`.
fn role(line: &str) -> Role {
    match line.split_whitespace().skip(2).collect::<Vec<_>>()[..] {
        _ if line.contains(COMMENT) => Role::Ours,
        ["-j", "DROP" | "REJECT", ..] => Role::CatchAll,
        ["-j", chain] if placement::is_default_handler(chain) => Role::CatchAll,
        _ => Role::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_names_the_backend() {
        for (version, expected) in [
            ("iptables v1.8.9 (nf_tables)", Backend::Nftables),
            ("iptables v1.8.9 (legacy)", Backend::Legacy),
            ("iptables v1.6.1", Backend::Legacy),
        ] {
            assert_eq!(Backend::parse(version), expected, "{version}");
        }
    }

    #[test]
    fn only_unconditional_rules_are_catch_alls() {
        assert_eq!(role("-A FORWARD -j REJECT --reject-with icmp-host-prohibited"), Role::CatchAll);
        assert_eq!(role("-A INPUT -j ufw-after-input"), Role::CatchAll);
        assert_eq!(role("-A FORWARD -j DOCKER-USER"), Role::Other);
        assert_eq!(role("-A FORWARD -s 10.42.0.0/16 -j DROP"), Role::Other);
    }
}
