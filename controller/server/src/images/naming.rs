//! Normalizes the cluster registry's host names: an image pushed to `HOST:PORT/shop/web:1` is stored as
//! `skiff.local/shop/web:1`, and pods may use either name.

use crate::ServerState;
use skiff_registry::LOCAL_REGISTRY;
use skiff_runtime::image::ImageName;
use std::net::{Ipv4Addr, SocketAddr};

/// Returns the known host names of this cluster's registry.
fn aliases(shared: &ServerState) -> Vec<String> {
    let (options, port) = (&shared.options, shared.options.listen.port());
    let mut names = shared.servers();
    names.extend(shared.virtual_ip.get().map(|ip| SocketAddr::new(ip, port).to_string()));
    names.extend(options.registry_names.iter().cloned());
    names.extend(options.tls_san.iter().map(|name| format!("{name}:{port}")));
    names.extend([format!("localhost:{port}"), SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string()]);
    names
}

fn canonicalize(name: ImageName, aliases: &[String]) -> ImageName {
    match aliases.contains(&name.registry) {
        true => ImageName { registry: LOCAL_REGISTRY.into(), ..name },
        false => name,
    }
}

/// Returns the canonical name of an image reference.
pub fn name(shared: &ServerState, reference: &str) -> skiff_runtime::Result<ImageName> {
    Ok(canonicalize(ImageName::parse(reference)?, &aliases(shared)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_aliases_map_to_one_name() {
        let aliases = ["192.0.2.1:6443".to_owned(), "registry.example".to_owned()];
        let check = |reference: &str, expect: &str| {
            let name = canonicalize(ImageName::parse(reference).unwrap(), &aliases);
            assert_eq!(name.to_string(), expect, "{reference}");
        };
        check("192.0.2.1:6443/shop/web:1", "skiff.local/shop/web:1");
        check("registry.example/web", "skiff.local/web:latest");
        check("skiff.local/shop/web:1", "skiff.local/shop/web:1");
        check("192.0.2.1:5000/shop/web:1", "192.0.2.1:5000/shop/web:1");
        check("web:1", "docker.io/library/web:1");
    }
}
