//! Which key is whose, and who was removed.
//!
//! Which key is whose the members agree on in the log, beside names and addresses. A member that is far behind may not know yet that another one joined, and
//! must hear it all the same, if that one leads; so a key that nobody is known by may speak as a member that is not known by a key. What was removed
//! is remembered.

use crate::types::{Member, MemberId};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// What a member that was removed is told.
pub const REMOVED: &str = "this member was removed from the store's group";

/// Why a member that was removed stops.
pub(crate) fn removed(who: &str) -> String {
    format!("{REMOVED}, says {who}. To take it in again, start it with an empty data directory and --join")
}

/// The key that a request came by, where keys stand for members: the hash that [`key_hash`] gives.
#[derive(Clone, Debug)]
pub struct PeerKey(pub String);

/// SHA-256 of the public key in a certificate (DER), hexadecimal; None where it cannot be read.
pub(crate) fn key_hash(der: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let digest = Sha256::digest(&certificate.public_key().subject_public_key.data);
    Some(hex::encode(digest))
}

/// Keys of removed members that are remembered; the oldest goes first.
const REMOVED_KEYS_MAX: usize = 256;

/// Notes that the members with these keys were removed.
pub fn remember_removed(removed: &mut Vec<String>, keys: impl Iterator<Item = String>) {
    removed.extend(keys.filter(|key| !key.is_empty()));
    let too_many = removed.len().saturating_sub(REMOVED_KEYS_MAX);
    removed.drain(..too_many);
}

/// What is agreed on about keys.
pub struct Keys<'a> {
    pub members: &'a BTreeMap<MemberId, Member>,
    pub removed: &'a [String],
}

impl Keys<'_> {
    fn owner(&self, key: &str) -> Option<&Member> {
        self.members.values().find(|m| m.key_hash == key)
    }

    /// Whether the key may be some member's; else why not.
    fn check_not_removed(&self, key: &str) -> Result<(), String> {
        match self.removed.iter().any(|k| k == key) && self.owner(key).is_none() {
            true => Err(REMOVED.into()),
            false => Ok(()),
        }
    }

    /// Whether whoever holds `key` may speak as member `id`; else why not.
    pub fn may_speak_as(&self, key: &str, id: MemberId) -> Result<(), String> {
        self.check_not_removed(key)?;
        match (self.members.get(&id).filter(|m| !m.key_hash.is_empty()), self.owner(key)) {
            (Some(member), _) if member.key_hash == key => Ok(()),
            (Some(_), _) => Err(format!("member {id:x} is known by another key than the certificate's")),
            (None, Some(owner)) => {
                Err(format!("the certificate's key is member {:x}'s, who does not speak as member {id:x}", owner.id))
            }
            (None, None) => Ok(()),
        }
    }

    /// Whether whoever holds `key` is a member; else why not. While a member is not known by a key yet, an unknown one may be its.
    pub fn may_speak(&self, key: &str) -> Result<(), String> {
        self.check_not_removed(key)?;
        match self.owner(key).is_some() || self.members.values().any(|m| m.key_hash.is_empty()) {
            true => Ok(()),
            false => Err("no member of the group is known by the certificate's key".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(keys: &[(MemberId, &str)]) -> BTreeMap<MemberId, Member> {
        let member = |(id, key): &(MemberId, &str)| Member { id: *id, key_hash: (*key).into(), ..Default::default() };
        keys.iter().map(|k| (k.0, member(k))).collect()
    }

    #[test]
    fn a_key_speaks_for_its_member_only() {
        let all = members(&[(1, "a"), (2, "b"), (3, "")]);
        let removed = ["gone".to_owned(), "b".to_owned()];
        let keys = Keys { members: &all, removed: &removed };
        let check = |key: &str, id: MemberId, expect: Result<(), &str>| {
            let said = keys.may_speak_as(key, id);
            match expect {
                Ok(()) => assert_eq!(said, Ok(()), "{key} as {id}"),
                Err(why) => assert!(said.as_ref().is_err_and(|e| e.contains(why)), "{key} as {id}: {said:?}"),
            }
        };
        check("a", 1, Ok(()));
        check("a", 2, Err("another key"));
        check("a", 3, Err("is member 1's"));
        check("a", 9, Err("is member 1's"));
        check("new", 1, Err("another key"));
        // Not known by a key yet, or not known at all to a member that is behind.
        check("new", 3, Ok(()));
        check("new", 9, Ok(()));
        for id in [1, 3, 9] {
            check("gone", id, Err("was removed"));
        }
        // Removed once, and taken in again since.
        check("b", 2, Ok(()));
    }

    #[test]
    fn an_unknown_key_is_somebodys_only_while_a_member_has_none() {
        let check = |known: &[(MemberId, &str)], key: &str, expect: bool| {
            let (all, removed) = (members(known), ["gone".to_owned()]);
            let keys = Keys { members: &all, removed: &removed };
            assert_eq!(keys.may_speak(key).is_ok(), expect, "{key} of {known:?}");
        };
        check(&[(1, "a"), (2, "b")], "a", true);
        check(&[(1, "a"), (2, "b")], "c", false);
        check(&[(1, "a"), (2, "")], "c", true);
        check(&[(1, "a"), (2, "")], "gone", false);
    }

    #[test]
    fn removed_keys_are_remembered_up_to_a_number() {
        let mut removed = Vec::new();
        remember_removed(&mut removed, ["".to_owned(), "a".to_owned()].into_iter());
        assert_eq!(removed, ["a"]);
        remember_removed(&mut removed, (0..REMOVED_KEYS_MAX).map(|n| n.to_string()));
        assert_eq!((removed.len(), removed[0].as_str()), (REMOVED_KEYS_MAX, "0"));
    }
}
