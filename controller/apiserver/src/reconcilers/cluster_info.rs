//! The ConfigMap `kube-public/cluster-info`, from which tools read the API address and the CA. Unlike kubeadm's, only
//! authenticated users may read it.

use super::bootstrap::ensure;
use crate::client::{Client, PatchType};
use skiff_api::kinds;
use skiff_api::status::Status;
use skiff_json::json;
use std::net::SocketAddr;

const NAMESPACE: &str = "kube-public";
const NAME: &str = "cluster-info";
const RBAC: &str = "rbac.authorization.k8s.io";

/// Creates or updates the ConfigMap and its role. Does nothing on a server without TLS.
pub async fn publish(client: &Client) -> Result<(), Status> {
    let state = &client.state;
    let addresses = state.store.store().members().into_iter().map(|member| member.client_addr);
    // The choice must not depend on the leader.
    let address = addresses.filter(|address| !address.is_empty()).min();
    let Some(trust) = &state.config.trust else { return Ok(()) };
    let Some(address) = address else { return Ok(()) };

    let virtual_ip = *state.config.virtual_ip.borrow();
    let address = match (virtual_ip, address.parse::<SocketAddr>()) {
        (Some(ip), Ok(server)) => SocketAddr::new(ip, server.port()).to_string(),
        _ => address,
    };

    let ca = skiff_types::base64::encode(trust.pem().as_bytes());
    let kubeconfig = format!(
        "apiVersion: v1\nclusters:\n- cluster:\n    certificate-authority-data: {ca}\n    server: https://{address}\n  \
         name: \"\"\nkind: Config\n"
    );
    let kind = kinds::by_resource("", "v1", "configmaps").ok_or_else(Status::no_such_resource)?;
    let metadata = json!({"name": NAME, "namespace": NAMESPACE});
    let config_map = json!({"metadata": metadata, "data": {"kubeconfig": kubeconfig}});
    match client.find(&kind, NAMESPACE, NAME).await? {
        Some(existing) if existing["data"]["kubeconfig"] == kubeconfig => Ok(()),
        Some(_) => client.patch(&kind, NAMESPACE, NAME, "", PatchType::Merge, &config_map).await.map(drop),
        None => {
            let rule =
                json!({"verbs": ["get"], "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [NAME]});
            ensure(client, RBAC, "roles", NAMESPACE, json!({"metadata": metadata, "rules": [rule]})).await?;
            let binding = json!({
                "metadata": metadata,
                "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": NAME},
                "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": "system:authenticated"}],
            });
            ensure(client, RBAC, "rolebindings", NAMESPACE, binding).await?;
            client.create(&kind, NAMESPACE, config_map).await.map(drop)
        }
    }
}
