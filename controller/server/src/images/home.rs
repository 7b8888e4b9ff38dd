//! One image, one name, whatever the cluster's registry is called: what is pushed to `HOST:PORT/shop/web:1` is `skiff.local/shop/web:1`, and pods may say either.

use crate::Shared;
use skiff_registry::HOME;
use skiff_runtime::image::ImageName;
use std::net::{Ipv4Addr, SocketAddr};

/// The names under which clients reach this cluster's registry, as far as the servers know.
fn called(shared: &Shared) -> Vec<String> {
    let (options, port) = (&shared.options, shared.options.listen.port());
    let mut names = shared.servers();
    names.extend(options.registry_names.iter().cloned());
    names.extend(options.tls_san.iter().map(|name| format!("{name}:{port}")));
    names.extend([format!("localhost:{port}"), SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string()]);
    names
}

fn at_home(name: ImageName, called: &[String]) -> ImageName {
    match called.contains(&name.registry) {
        true => ImageName { registry: HOME.into(), ..name },
        false => name,
    }
}

/// The name under which the cluster keeps what somebody names.
pub fn name(shared: &Shared, reference: &str) -> skiff_runtime::Result<ImageName> {
    Ok(at_home(ImageName::parse(reference)?, &called(shared)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_image_has_one_name() {
        let called = ["192.0.2.1:6443".to_owned(), "registry.example".to_owned()];
        let check = |reference: &str, expect: &str| {
            let name = at_home(ImageName::parse(reference).unwrap(), &called);
            assert_eq!(name.to_string(), expect, "{reference}");
        };
        check("192.0.2.1:6443/shop/web:1", "skiff.local/shop/web:1");
        check("registry.example/web", "skiff.local/web:latest");
        check("skiff.local/shop/web:1", "skiff.local/shop/web:1");
        check("192.0.2.1:5000/shop/web:1", "192.0.2.1:5000/shop/web:1");
        check("web:1", "docker.io/library/web:1");
    }
}
