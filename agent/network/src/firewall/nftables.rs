//! Maintains the rule that accepts cluster traffic in the default-deny nftables chains of host firewalls, including
//! iptables-nft.

use super::firewalld;
use super::placement::{self, COMMENT, Hook, MARK, Role};
use crate::observed::Repairs;
use anyhow::Result;
use skiff_netlink::nft::{Batch, Expr, Family, FilterChain, Load, Nft, REG_1, Rule, Unconditional, Verdict};
use std::collections::BTreeSet;

/// The kinds of firewall that were seen.
#[derive(Debug, Default)]
pub struct DetectedFirewalls {
    pub needs_marks: bool,
    pub is_firewalld_locked: bool,
}

pub fn reconcile(
    nft: &mut Nft,
    hook: Hook,
    families: &BTreeSet<Family>,
    detected: &mut DetectedFirewalls,
    repairs: &mut Repairs,
) -> Result<()> {
    for chain in nft.filter_chains()? {
        let FilterChain { table, name, .. } = &chain;
        let applies = chain.hook == hook as u32 && (table.family == Family::Inet || families.contains(&table.family));
        // firewalld drops all new traffic with a temporary table while it reloads, and in panic mode.
        if !applies || table.name.starts_with("skiff") || table.name.starts_with("firewalld_") {
            continue;
        }

        let rules = nft.rules(table, name)?;
        let roles: Vec<_> = rules.iter().map(role).collect();
        if !chain.drops && !roles.contains(&Role::CatchAll) {
            continue;
        }
        if firewalld::is_firewalld_table(table) && nft.is_owned(table)? {
            detected.is_firewalld_locked = true;
            continue;
        }

        detected.needs_marks = true;
        let Some(plan) = placement::plan(&roles) else { continue };
        match insert_accept_rule(nft, &chain, &rules, plan.before.map(|index| rules[index].handle)) {
            // The chain changed meanwhile, which causes another pass.
            Err(error) if error.is_not_found() => {}
            outcome => repairs.note(format!("chain {name} of nftables table {table}"), outcome),
        }
    }
    Ok(())
}

/// Deletes the accept rule from every chain.
pub fn remove(nft: &mut Nft) -> Result<()> {
    for FilterChain { table, name, .. } in nft.filter_chains()? {
        for rule in nft.rules(&table, &name)?.iter().filter(|rule| role(rule) == Role::Ours) {
            let mut batch = Batch::new(table.family, &table.name);
            batch.delete_rule(&name, rule.handle);
            nft.commit("delete an accept rule", batch)?;
        }
    }
    Ok(())
}

fn role(rule: &Rule) -> Role {
    match &rule.unconditional {
        _ if rule.has_comment(COMMENT) => Role::Ours,
        Some(Unconditional::Deny) => Role::CatchAll,
        Some(Unconditional::Jump(chain)) if placement::is_default_handler(chain) => Role::CatchAll,
        _ => Role::Other,
    }
}

fn insert_accept_rule(
    nft: &mut Nft,
    chain: &FilterChain,
    rules: &[Rule],
    before: Option<u64>,
) -> skiff_netlink::Result<()> {
    let FilterChain { table, name, .. } = chain;
    let mut commit = |condition: Vec<Expr>| {
        let mut batch = Batch::new(table.family, &table.name);
        for rule in rules.iter().filter(|rule| role(rule) == Role::Ours) {
            batch.delete_rule(name, rule.handle);
        }
        batch.insert_rule(name, before, &[condition, vec![Expr::Verdict(Verdict::Accept)]].concat(), COMMENT);
        nft.commit("add an accept rule", batch)
    };

    let bits = MARK.to_ne_bytes();
    let native = vec![Expr::Load(Load::Mark, REG_1), Expr::only(REG_1, &bits), Expr::Equal(REG_1, bits.to_vec())];
    // Older versions of iptables-nft cannot read a native mark match. A kernel without xtables modules has no such
    // version in use.
    let is_iptables = table.family != Family::Inet && [Hook::Input.chain(), Hook::Forward.chain()].contains(&&**name);
    if is_iptables && commit(vec![Expr::XtMark(MARK)]).is_ok() { Ok(()) } else { commit(native) }
}
