//! Parsing of the address flags of `skiff store`.

use anyhow::Context as _;
use skiff_store::Peer;

/// Extracts `host:port` from an address or URL, as accepted by etcd's flags.
pub(super) fn address(text: &str) -> anyhow::Result<String> {
    let bare = text.trim().trim_start_matches("http://").trim_start_matches("https://").trim_end_matches('/');
    let port = bare.rsplit_once(':').and_then(|(host, port)| (!host.is_empty()).then_some(port));
    let port = port.with_context(|| format!("{text:?} is not an address: write host:port"))?;
    port.parse::<u16>().with_context(|| format!("the port of {text:?}"))?;
    Ok(bare.to_owned())
}

/// Parses the initial cluster, `name=host:port,...`.
pub(super) fn peers(text: &str) -> anyhow::Result<Vec<Peer>> {
    text.split(',')
        .filter(|part| !part.trim().is_empty())
        .map(|part| {
            let (name, addr) = part
                .split_once('=')
                .with_context(|| format!("{part:?} in the initial cluster: write name=host:port for each member"))?;
            Ok(Peer { name: name.trim().to_owned(), addr: address(addr)? })
        })
        .collect()
}
