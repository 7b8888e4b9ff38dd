//! Node authorization for the TLS Secrets of the Ingresses that a node serves. The fleet service sends the same
//! Secrets, using the same functions (`skiff_objects::ingress`).

use crate::context::Context;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_objects::ingress;

const GROUP: &str = "networking.k8s.io";

/// Whether a node serves an Ingress whose certificate is in this Secret. This is rarely called, because agents receive
/// Secrets over their stream.
pub async fn has_certificate(context: &Context, node: &str, namespace: &str, secret: &str) -> Result<bool, Status> {
    let read = async |group: &str, resource: &str, name: &str| {
        context.read_key(&keys::object_of(group, resource, "", name), Consistency::Linearizable).await
    };

    if context.config.disabled.ingress
        || !read("", "nodes", node).await?.is_some_and(|node| ingress::node_serves(&node.bytes))
    {
        return Ok(false);
    }

    let ingresses = context.scan(&keys::object_of(GROUP, "ingresses", namespace, "")).await?;
    for class in ingresses.kvs.iter().filter_map(|kv| ingress::class_with_secret(&kv.value, secret)) {
        let class = read(GROUP, "ingressclasses", &class).await?;
        if class.is_some_and(|class| ingress::is_own_class(&class.bytes)) {
            return Ok(true);
        }
    }

    Ok(false)
}
