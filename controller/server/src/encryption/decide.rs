//! Decides a server's next step in distributing and rotating encryption-at-rest keys, from the key state of all
//! servers.
//!
//! A key is used only once every server has it, so any server can read what another writes. A rotation passes through
//! four observed states: one server has the new key; all have it; all encrypt with it; all stored data is encrypted
//! with it. An unavailable server blocks the rotation until it returns or is removed.

use crate::state::key_records::{KeyPlan, KeyRecords, ServerKeyRecord};
use skiff_identity::encryption::{EncryptionKeys, KeyId};
use skiff_store::MemberId;

/// The inputs of one server's decision.
#[derive(Debug)]
pub struct KeySyncInput<'a> {
    pub me: MemberId,
    pub leads: bool,
    /// Every server of the cluster.
    pub members: &'a [MemberId],
    pub records: &'a KeyRecords,
    /// The keys that this server has.
    pub keys: &'a EncryptionKeys,
    /// The public key of its pending request for a missing key.
    pub request_key: Option<&'a [u8]>,
    /// The store prefixes that this server encrypts.
    pub prefixes: &'a [String],
}

/// A key management action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// Accept a key that was sent to this server.
    Take(KeyId),
    /// Delete a response to an obsolete key request.
    Drop(KeyId),
    /// Generate a key pair to request a missing key.
    Request,
    /// Encrypt with this key from now on.
    Use(KeyId),
    Forget(KeyId),
    /// Publish this server's key record.
    Report(ServerKeyRecord),
    /// Send a key to a member, encrypted to its request key.
    Give {
        id: KeyId,
        member: MemberId,
        to: Vec<u8>,
    },
    /// Generate the cluster's first key.
    Generate,
    Plan(KeyPlan),
    /// No server has the plan's key. Replace it, unless data is encrypted with it.
    Replace(KeyPlan),
    /// Re-encrypt everything under all prefixes that is not encrypted with the plan's key.
    Rewrite(KeyPlan),
    /// Delete the records of a removed member.
    Clear(MemberId),
}

/// Returns the next action, or `None` if there is nothing to do.
pub fn next(input: &KeySyncInput<'_>) -> Option<KeyAction> {
    local_action(input)
        .or_else(|| send_key_action(input))
        .or_else(|| if input.leads { leader_action(input) } else { None })
}

/// Whether this server's keys satisfy the plan, which it needs before it may encrypt. Once a key is in use, nothing is
/// written in plaintext.
pub fn follows(plan: Option<&KeyPlan>, keys: &EncryptionKeys) -> bool {
    plan.is_none_or(|plan| {
        let current = keys.current;
        let is_forgotten = current.is_some_and(|id| plan.forgotten.contains(&id));
        !is_forgotten && (!plan.in_use || current == Some(plan.key))
    })
}

/// Returns an action on this server's keys.
fn local_action(input: &KeySyncInput<'_>) -> Option<KeyAction> {
    let KeySyncInput { me, records, keys, .. } = *input;
    if let Some(plan) = &records.plan {
        if let Some(id) = plan.forgotten.iter().find(|id| keys.contains(**id) && keys.current != Some(**id)) {
            return Some(KeyAction::Forget(*id));
        }
        if plan.in_use && keys.current != Some(plan.key) && keys.contains(plan.key) {
            return Some(KeyAction::Use(plan.key));
        }
    }

    let missing_keys = missing_keys(input, keys.ids().collect());
    if let Some(request_key) = input.request_key {
        let response = missing_keys
            .iter()
            .find(|id| records.given.get(&(me, **id)).is_some_and(|response| response.to == request_key));
        if let Some(id) = response {
            return Some(KeyAction::Take(*id));
        }
    } else if !missing_keys.is_empty() {
        return Some(KeyAction::Request);
    }

    let request_key = input.request_key.filter(|_| !missing_keys.is_empty()).map(<[u8]>::to_vec);
    let key_record = ServerKeyRecord::of(keys, input.prefixes, request_key);
    if records.servers.get(&me) != Some(&key_record) {
        return Some(KeyAction::Report(key_record));
    }

    let responses = records.given.iter().filter(|((member, _), _)| *member == me);
    let mut stale = responses.filter(|(_, response)| Some(&response.to) != key_record.asks.as_ref());
    stale.next().map(|((_, id), _)| KeyAction::Drop(*id))
}

/// Returns the keys missing from `held_keys`, out of the plan's key and those that other servers have.
fn missing_keys(input: &KeySyncInput<'_>, held_keys: Vec<KeyId>) -> Vec<KeyId> {
    let records = input.records;
    let server_keys = records.servers.values().flat_map(|key_record| key_record.keys.iter().copied());
    let needed = server_keys.chain(records.plan.iter().map(|plan| plan.key));
    let is_forgotten = |id: &KeyId| records.plan.as_ref().is_some_and(|plan| plan.forgotten.contains(id));
    let mut needed: Vec<_> = needed.filter(|id| !held_keys.contains(id) && !is_forgotten(id)).collect();
    needed.sort();
    needed.dedup();
    needed
}

/// Sends a requested key if this server is the lowest-numbered member that has it.
fn send_key_action(input: &KeySyncInput<'_>) -> Option<KeyAction> {
    let KeySyncInput { me, members, records, keys, .. } = *input;
    for member in members.iter().filter(|member| **member != me) {
        let Some(key_record) = records.servers.get(member) else { continue };
        let Some(to) = &key_record.asks else { continue };
        let Some(id) =
            missing_keys(input, key_record.keys.clone()).into_iter().find(|id| key_sender(input, *id).is_some())
        else {
            continue;
        };
        let has_response = records.given.get(&(*member, id)).is_some_and(|response| response.to == *to);
        if !has_response && keys.contains(id) && key_sender(input, id) == Some(me) {
            return Some(KeyAction::Give { id, member: *member, to: to.clone() });
        }
    }
    None
}

fn key_sender(input: &KeySyncInput<'_>, id: KeyId) -> Option<MemberId> {
    let holds_key =
        |member: &&MemberId| input.records.servers.get(member).is_some_and(|key_record| key_record.keys.contains(&id));
    input.members.iter().filter(holds_key).min().copied()
}

/// Returns the leader's cluster-wide action.
fn leader_action(input: &KeySyncInput<'_>) -> Option<KeyAction> {
    let KeySyncInput { members, records, keys, .. } = *input;
    let mut recorded = records.servers.keys().chain(records.given.keys().map(|(member, _)| member));
    if let Some(removed) = recorded.find(|member| !members.contains(member)) {
        return Some(KeyAction::Clear(*removed));
    }

    let Some(plan) = &records.plan else {
        // Wait for all members' records before generating a key, because one may already have a key.
        if !members.iter().all(|member| records.servers.contains_key(member)) {
            return None;
        }
        let Some(key) = keys.current.or_else(|| keys.ids().last()) else { return Some(KeyAction::Generate) };
        return Some(KeyAction::Plan(KeyPlan { key, in_use: false, rewritten: Vec::new(), forgotten: Vec::new() }));
    };

    let have_all_reported = members.iter().all(|member| records.servers.contains_key(member));
    let is_lost = have_all_reported && key_sender(input, plan.key).is_none() && !keys.contains(plan.key);
    if is_lost {
        return Some(KeyAction::Replace(plan.clone()));
    }

    let all_servers = |predicate: &dyn Fn(&ServerKeyRecord) -> bool| {
        members.iter().all(|member| records.servers.get(member).is_some_and(predicate))
    };
    if !plan.in_use {
        let is_on_all_servers = all_servers(&|key_record| key_record.keys.contains(&plan.key));
        return is_on_all_servers.then(|| KeyAction::Plan(KeyPlan { in_use: true, ..plan.clone() }));
    }

    // No server writes with another key under this plan. One that joined with older keys or was down shows as
    // incomplete.
    if !all_servers(&|key_record| key_record.seals_with == Some(plan.key)) {
        return None;
    }

    let prefixes = records.prefixes(input.prefixes);
    if !plan.covers(&prefixes) {
        return Some(KeyAction::Rewrite(plan.clone()));
    }

    // A resource that is no longer listed is written in plain text, and needs a rewrite if it is listed again.
    (plan.rewritten.len() > prefixes.len()).then(|| KeyAction::Plan(KeyPlan { rewritten: prefixes, ..plan.clone() }))
}

#[cfg(test)]
mod tests;
