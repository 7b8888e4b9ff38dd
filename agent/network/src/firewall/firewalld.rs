//! Maintains the pod ranges and cluster members in the `trusted` zone of a firewalld that locks its nftables table
//! (version 2.2 and later).
//!
//! Only the runtime configuration is changed, which a reload resets. A narrower zone or policy would have to be
//! permanent and need a reload.

use super::tool;
use crate::observed::Repairs;
use anyhow::Result;
use skiff_netlink::Cidr;
use skiff_netlink::nft::Table;
use std::collections::BTreeSet;
use std::io::Write as _;

/// Lists every source that a node or server has added, for `skiff uninstall`. Like them, it does not survive a reboot.
const RECORD: &str = "/run/skiff-firewalld-sources";

pub fn is_firewalld_table(table: &Table) -> bool {
    table.name == "firewalld"
}

#[derive(Debug, Default)]
pub struct TrustedZone {
    /// The sources that the zone is known to have. `firewall-cmd` is too slow to run without a reason.
    verified: Option<BTreeSet<Cidr>>,
    /// The sources that this process added; it removes no others.
    added: BTreeSet<Cidr>,
}

impl TrustedZone {
    /// Call when firewalld has changed its rules.
    pub fn invalidate(&mut self) {
        self.verified = None;
    }

    pub fn reconcile(&mut self, desired: BTreeSet<Cidr>, should_record: bool, repairs: &mut Repairs) {
        if self.verified.as_ref() != Some(&desired) {
            let outcome = self.apply(&desired, should_record);
            self.verified = outcome.is_ok().then_some(desired);
            if let Some(outcome) = outcome.transpose() {
                repairs.note("firewalld's trusted zone".into(), outcome);
            }
        }
    }

    /// None if nothing had to change.
    fn apply(&mut self, desired: &BTreeSet<Cidr>, should_record: bool) -> Result<Option<()>> {
        let listed = tool::run("firewall-cmd", &["--zone=trusted", "--list-sources"])?;
        let parse = |source: &str| source.parse().ok().or_else(|| source.parse().ok().map(Cidr::host));
        let present: BTreeSet<Cidr> = listed.split_whitespace().filter_map(parse).collect();
        let missing = desired - &present;
        let stale = &(&self.added - desired) & &present;

        if should_record && !missing.is_empty() {
            record(&missing).unwrap_or_else(|error| tracing::warn!("cannot write {RECORD}: {error}"));
        }

        for (option, sources) in [("--add-source", &missing), ("--remove-source", &stale)] {
            let options: Vec<_> = sources.iter().map(|source| format!("{option}={source}")).collect();
            if !options.is_empty() {
                let arguments: Vec<_> =
                    ["--zone=trusted"].into_iter().chain(options.iter().map(String::as_str)).collect();
                tool::run("firewall-cmd", &arguments)?;
            }
        }

        self.added = &(&self.added | &missing) & desired;
        Ok((!missing.is_empty() || !stale.is_empty()).then_some(()))
    }
}

fn record(sources: &BTreeSet<Cidr>) -> std::io::Result<()> {
    let lines: String = sources.iter().map(|source| format!("{source}\n")).collect();
    std::fs::File::options().create(true).append(true).open(RECORD)?.write_all(lines.as_bytes())
}

/// Removes the sources that earlier processes added.
pub fn remove_recorded() -> Result<()> {
    let Ok(record) = std::fs::read_to_string(RECORD) else { return Ok(()) };
    // A firewalld that has stopped has lost them already.
    if tool::run("firewall-cmd", &["--state"]).is_ok() {
        let added = record.lines().flat_map(str::parse).collect();
        TrustedZone { verified: None, added }.apply(&BTreeSet::new(), false)?;
    }
    Ok(std::fs::remove_file(RECORD)?)
}
