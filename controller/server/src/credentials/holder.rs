//! Tells from a client certificate whether its holder is a node, a server or an administrator.

/// Returns the node name of a DER certificate, if it has a node's common name and group.
pub fn node_name(der: &[u8]) -> Option<String> {
    let is_node = skiff_identity::organization(der).as_deref() == Some("system:nodes");
    skiff_identity::common_name(der)?.strip_prefix("system:node:").filter(|_| is_node).map(str::to_owned)
}

/// Whether a certificate (DER) is a server's.
pub fn is_server(der: &[u8]) -> bool {
    skiff_identity::organization(der).as_deref() == Some("system:skiff-servers")
}

/// Whether a DER certificate belongs to an administrator or a server, which may upload images.
pub fn is_trusted(der: &[u8]) -> bool {
    matches!(skiff_identity::organization(der).as_deref(), Some("system:masters" | "system:skiff-servers"))
}
