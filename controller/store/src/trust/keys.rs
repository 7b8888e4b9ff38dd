//! Binds each Raft member to its TLS public key, and denies the keys of removed members.
//!
//! Each member's key is replicated through the log, with its name and addresses. A lagging member may not know yet that
//! another joined, but must still accept its messages if it leads. An unknown key may therefore act as any member that
//! has no recorded key. Keys of removed members are remembered.

use crate::error::REMOVED;
use crate::types::{Member, MemberId};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;

/// The [`key_hash`] of a request's client certificate, if keys identify members.
#[derive(Clone, Debug)]
pub struct PeerKey(pub String);

/// SHA-256 of the public key in a certificate (DER), hexadecimal; None where it cannot be read.
pub(crate) fn key_hash(der: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let digest = Sha256::digest(&certificate.public_key().subject_public_key.data);
    Some(hex::encode(digest))
}

/// Maximum number of removed keys remembered; the oldest is evicted first.
const REMOVED_KEYS_MAX: usize = 256;

/// Records the keys of removed members.
pub fn remember_removed(removed: &mut Vec<String>, keys: impl Iterator<Item = String>) {
    removed.extend(keys.filter(|key| !key.is_empty()));
    let excess = removed.len().saturating_sub(REMOVED_KEYS_MAX);
    removed.drain(..excess);
}

/// The replicated key bindings.
pub struct KeyBindings<'a> {
    pub members: &'a BTreeMap<MemberId, Member>,
    pub removed: &'a [String],
}

impl KeyBindings<'_> {
    fn owner(&self, key: &str) -> Option<&Member> {
        self.members.values().find(|member| member.key_hash == key)
    }

    /// Rejects the key of a removed member.
    fn check_not_removed(&self, key: &str) -> Result<(), String> {
        if self.removed.iter().any(|removed| removed == key) && self.owner(key).is_none() {
            return Err(REMOVED.into());
        }

        Ok(())
    }

    /// Checks that the holder of `key` may act as member `id`.
    pub fn authorize_as(&self, key: &str, id: MemberId) -> Result<(), String> {
        self.check_not_removed(key)?;
        match (self.members.get(&id).filter(|member| !member.key_hash.is_empty()), self.owner(key)) {
            (Some(member), _) if member.key_hash == key => Ok(()),
            (Some(_), _) => Err(format!("member {id:x} is bound to a different key than the certificate's")),
            (None, Some(owner)) => Err(format!(
                "the certificate's key belongs to member {:x}, which cannot act as member {id:x}",
                owner.id
            )),
            (None, None) => Ok(()),
        }
    }

    /// Checks that the holder of `key` is a member. An unknown key is accepted while any member has no recorded key.
    pub fn authorize_member(&self, key: &str) -> Result<(), String> {
        self.check_not_removed(key)?;
        if self.owner(key).is_some() || self.members.values().any(|member| member.key_hash.is_empty()) {
            Ok(())
        } else {
            Err("the certificate's key belongs to no member of the group".into())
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
    fn key_authorizes_only_its_member() {
        let group = members(&[(1, "a"), (2, "b"), (3, "")]);
        let removed = ["gone".to_owned(), "b".to_owned()];
        let keys = KeyBindings { members: &group, removed: &removed };

        let check = |key: &str, id: MemberId, expected: Result<(), &str>| {
            let result = keys.authorize_as(key, id);
            match expected {
                Ok(()) => assert_eq!(result, Ok(()), "{key} as {id}"),
                Err(fragment) => {
                    assert!(result.as_ref().is_err_and(|e| e.contains(fragment)), "{key} as {id}: {result:?}")
                }
            }
        };

        check("a", 1, Ok(()));
        check("a", 2, Err("a different key"));
        check("a", 3, Err("belongs to member 1,"));
        check("a", 9, Err("belongs to member 1,"));
        check("new", 1, Err("a different key"));

        // The member has no recorded key yet, or is unknown to a lagging member.
        check("new", 3, Ok(()));
        check("new", 9, Ok(()));

        for id in [1, 3, 9] {
            check("gone", id, Err("was removed"));
        }

        // Removed and later added again.
        check("b", 2, Ok(()));
    }

    #[test]
    fn accepts_unknown_key_only_while_a_member_has_none() {
        let check = |known: &[(MemberId, &str)], key: &str, expected: bool| {
            let group = members(known);
            let removed = ["gone".to_owned()];
            let keys = KeyBindings { members: &group, removed: &removed };
            assert_eq!(keys.authorize_member(key).is_ok(), expected, "{key} of {known:?}");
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
