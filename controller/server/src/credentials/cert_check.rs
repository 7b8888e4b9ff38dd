//! Certificate revocation check against cluster state.
//!
//! The CA cannot revoke certificates. Instead, a node's certificate is valid only while its Node exists and records the
//! hash of its key, and a server's only while the store's membership has its key.

use crate::credentials::holder;
use skiff_identity::Trust;
use skiff_store::Store;
use skiff_types::keys::NODE_KEY_HASH;
use skiff_view::{Key, SharedView, View};

/// Returns a node's key hash, or `None` if the Node does not exist or is unclaimed.
pub fn claimed_key(view: &View, node: &str) -> Option<String> {
    view.nodes.get(&Key::new("", node))?.metadata.annotations.as_ref()?.get(NODE_KEY_HASH).cloned()
}

/// Returns the reason if a DER certificate is no longer valid.
///
/// A lagging server may not have seen a Node that just joined, so rejected clients may retry.
pub fn check(view: &SharedView, members: &Store, trust: &Trust, der: &[u8]) -> Result<(), String> {
    // The connection may predate the CA's removal from the trust bundle.
    if !trust.is_trusted_issuer(der) {
        return Err("this certificate is from a CA that is no longer trusted; get one from the new CA".into());
    }

    // Most requests are a user's, and each of the functions below parses the certificate again.
    if !matches!(skiff_identity::organization(der).as_deref(), Some("system:nodes" | "system:skiff-servers")) {
        return Ok(());
    }

    if holder::is_server(der) {
        let key = skiff_identity::certificate_key_hash(der).ok_or("the certificate cannot be read")?;
        return members
            .check_key(&key)
            .map_err(|reason| format!("this server's certificate is no longer valid: {reason}"));
    }

    let Some(node) = holder::node_name(der) else { return Ok(()) };
    let object = view.read().nodes.get(&Key::new("", &node)).cloned();
    let Some(object) = object else { return Err(skiff_fleet::removed(&node)) };

    let claimed = object.metadata.annotations.as_ref().and_then(|annotations| annotations.get(NODE_KEY_HASH));
    // A Node without a key hash has not been claimed.
    if claimed.is_some() && skiff_identity::certificate_key_hash(der).as_ref() == claimed {
        Ok(())
    } else {
        Err(format!(
            "the node {node:?} is not known by this key: another machine has joined by that name, or its Node was recreated. Join again with a token (skiff token create)"
        ))
    }
}
