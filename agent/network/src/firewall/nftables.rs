//! Maintains the rule that accepts cluster traffic in the default-deny nftables chains of host firewalls, including
//! iptables-nft.

use super::firewalld;
use super::placement::{self, COMMENT, COMMENTS, EXEMPT_COMMENT, EXEMPT_MARK, Hook, MARK, Role};
use crate::observed::Repairs;
use anyhow::Result;
use skiff_netlink::nft::{Batch, Expr, Family, FilterChain, Load, Nft, REG_1, Rule, Table, Unconditional, Verdict};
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
        if !applies || !is_firewall(table) {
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
        match insert_accept_rule(nft, &chain, &rules, (MARK, COMMENT), plan.before.map(|index| rules[index].handle)) {
            // The chain changed meanwhile, which causes another pass.
            Err(error) if error.is_not_found() => {}
            outcome => repairs.note(format!("chain {name} of nftables table {table}"), outcome),
        }
    }
    Ok(())
}

pub fn is_firewall(table: &Table) -> bool {
    // firewalld drops all new traffic with a temporary table while it reloads, and in panic mode.
    !table.name.starts_with("skiff") && !table.name.starts_with("firewalld_")
}

pub fn is_iptables(chain: &FilterChain) -> bool {
    chain.table.family != Family::Inet && [Hook::Input.chain(), Hook::Forward.chain()].contains(&chain.name.as_str())
}

/// Adds or removes the first rule of a forward chain, which accepts traffic inside the cluster.
pub fn exempt(nft: &mut Nft, chain: &FilterChain, is_needed: bool, repairs: &mut Repairs) -> Result<()> {
    let FilterChain { table, name, .. } = chain;
    let rules = nft.rules(table, name)?;
    if placement::is_exemption_in_place(rules.iter().map(|rule| rule.has_comment(EXEMPT_COMMENT)), is_needed) {
        return Ok(());
    }

    let outcome = if is_needed {
        let first = rules.iter().find(|rule| !rule.has_comment(EXEMPT_COMMENT)).map(|rule| rule.handle);
        insert_accept_rule(nft, chain, &rules, (EXEMPT_MARK, EXEMPT_COMMENT), first)
    } else {
        nft.commit("delete an accept rule", deletion(chain, &rules, EXEMPT_COMMENT))
    };
    if !outcome.as_ref().is_err_and(skiff_netlink::Error::is_not_found) {
        repairs.note(format!("the start of chain {name} of nftables table {table}"), outcome);
    }
    Ok(())
}

/// A batch that deletes the rules with this comment.
fn deletion(chain: &FilterChain, rules: &[Rule], comment: &str) -> Batch {
    let mut batch = Batch::new(chain.table.family, &chain.table.name);
    for rule in rules.iter().filter(|rule| rule.has_comment(comment)) {
        batch.delete_rule(&chain.name, rule.handle);
    }
    batch
}

/// Deletes the accept rules from every chain.
pub fn remove(nft: &mut Nft) -> Result<()> {
    for chain in nft.filter_chains()? {
        let rules = nft.rules(&chain.table, &chain.name)?;
        for batch in COMMENTS.iter().map(|comment| deletion(&chain, &rules, comment)).filter(|batch| !batch.is_empty())
        {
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
    (mark, comment): (u32, &str),
    before: Option<u64>,
) -> skiff_netlink::Result<()> {
    let mut commit = |condition: Vec<Expr>| {
        let mut batch = deletion(chain, rules, comment);
        batch.insert_rule(&chain.name, before, &[condition, vec![Expr::Verdict(Verdict::Accept)]].concat(), comment);
        nft.commit("add an accept rule", batch)
    };

    let bits = mark.to_ne_bytes();
    let native = vec![Expr::Load(Load::Mark, REG_1), Expr::only(REG_1, &bits), Expr::Equal(REG_1, bits.to_vec())];
    // Older versions of iptables-nft cannot read a native mark match. A kernel without xtables modules has no such
    // version in use.
    if is_iptables(chain) && commit(vec![Expr::XtMark(mark)]).is_ok() { Ok(()) } else { commit(native) }
}
