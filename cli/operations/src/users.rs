//! Issues a user's certificate through the CertificateSigningRequest API, and binds a role to the user.

use anyhow::{Context as _, bail, ensure};
use jiff::SignedDuration;
use skiff_client::kinds::{
    CertificateSigningRequest, ClusterRole, ClusterRoleBinding, Namespace, Role, RoleBinding, RoleRef, Subject,
};
use skiff_client::{Api, Error};
use skiff_identity::split_certificates;
use skiff_json::json;
use skiff_routes::ca::{self, Rotation};
use skiff_types::{base64, meta};
use std::time::Duration;

const RBAC: &str = "rbac.authorization.k8s.io";
const SIGNING_TIMEOUT: Duration = Duration::from_secs(30);

/// A role in the client's namespace, or `cluster-admin` in the whole cluster.
#[derive(Clone, Copy)]
pub enum Grant<'n> {
    Role(&'n str),
    ClusterRole(&'n str),
    Admin,
}

impl Grant<'_> {
    fn role(self) -> RoleRef {
        let (kind, name) = match self {
            Grant::Role(name) => ("Role", name),
            Grant::ClusterRole(name) => ("ClusterRole", name),
            Grant::Admin => ("ClusterRole", "cluster-admin"),
        };
        RoleRef { api_group: RBAC.to_owned().into(), kind: kind.into(), name: name.into() }
    }

    /// The API would accept a binding to a role that does not exist.
    pub async fn check(self, api: &Api) -> anyhow::Result<()> {
        let namespace = &api.namespace;
        let (roles, hint) = match self {
            Grant::Role(_) => (
                api.namespaced::<Role>(namespace).raw(),
                format!("in the namespace {namespace}; for view, edit or admin, use --clusterrole"),
            ),
            Grant::ClusterRole(_) => (api.all::<ClusterRole>().raw(), "(see `skiff get clusterroles`)".into()),
            Grant::Admin => return Ok(()),
        };

        let has_namespace = api.all::<Namespace>().get_opt(namespace).await?.is_some();
        ensure!(has_namespace, "there is no namespace {namespace:?}; create it first");
        let RoleRef { kind, name, .. } = self.role();
        ensure!(roles.get_opt(&name).await?.is_some(), "there is no {kind} {name:?} {hint}");
        Ok(())
    }

    /// Creates the binding unless an earlier run has, and describes it.
    pub async fn bind(self, api: &Api, user: &str) -> anyhow::Result<String> {
        #[derive(serde::Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Binding {
            role_ref: RoleRef,
            subjects: Option<Vec<Subject>>,
        }

        let namespace = &api.namespace;
        let (kind, bindings, scope) = match self {
            Grant::Admin => ("ClusterRoleBinding", api.all::<ClusterRoleBinding>().raw(), String::new()),
            _ => (
                "RoleBinding",
                api.namespaced::<RoleBinding>(namespace).raw(),
                format!(" in the namespace {namespace}"),
            ),
        };

        let role = self.role();
        let name = format!("{user}:{}", role.name).replace(['/', '%'], "-");
        let subject = Subject { api_group: Some(RBAC.into()), kind: "User".into(), name: user.into(), namespace: None };
        let binding = json!({"apiVersion": format!("{RBAC}/v1"), "kind": kind, "metadata": {"name": name},
            "roleRef": role, "subjects": [subject]});

        match bindings.create(&binding).await {
            Err(Error::AlreadyExists(_)) => {
                let existing: Binding = skiff_json::from_value(bindings.get(&name).await?)?;
                let is_same = existing.role_ref == role && existing.subjects.unwrap_or_default().contains(&subject);
                ensure!(
                    is_same,
                    "the {kind} {name:?} exists with another role or user; delete it, or bind the role yourself"
                );
            }
            created => drop(created?),
        }
        Ok(format!("to withdraw its role, delete the {kind} {name}{scope}"))
    }
}

/// Submits and approves a CSR, and waits for its certificate.
pub async fn sign(api: &Api, request: &str, ttl: SignedDuration) -> anyhow::Result<String> {
    let spec = json!({
        "request": base64::encode(request.as_bytes()), "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["digital signature", "client auth"], "expirationSeconds": ttl.as_secs(),
    });
    let object = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"generateName": "kubeconfig-"}, "spec": spec});
    let requests = api.all::<CertificateSigningRequest>();
    let mut object = requests.raw().create(&object).await?;

    object["status"] =
        json!({"conditions": [{"type": "Approved", "status": "True", "reason": "SkiffKubeconfigCreate"}]});
    let name = meta::name(&object);
    requests.raw().subresource("approval").replace(name, &object).await?;

    let mut watch = requests.watch_one(name);
    watch.until(SIGNING_TIMEOUT, |found| !matches!(certificate(found), Ok(None))).await?;
    certificate(watch.items())?.with_context(|| {
        format!("the request {name} was not signed in time; the leader must run without --no-controllers")
    })
}

/// Returns `None` while the request is pending.
fn certificate(found: &[CertificateSigningRequest]) -> anyhow::Result<Option<String>> {
    let request = found.first().context("the request was deleted before it was signed; try again")?;
    let Some(status) = &request.status else { return Ok(None) };

    if let Some(failed) = status.conditions.iter().flatten().find(|condition| condition.type_ == "Failed") {
        bail!("the cluster did not sign the request: {}", failed.message.as_deref().unwrap_or_default());
    }
    Ok(status.certificate.clone().map(|pem| String::from_utf8(pem.0)).transpose()?)
}

/// The CAs for a new kubeconfig: the client's own, brought up to date with a rotation. So an administrator can complete
/// one without a server's kubeconfig.
pub async fn current_ca(api: &Api) -> anyhow::Result<String> {
    match api.request(&ca::STATUS, &()).await {
        Err(Error::Forbidden(_) | Error::Unsupported(_)) => Ok(api.ca.clone()),
        rotation => Ok(rotated(&api.ca, &rotation?)),
    }
}

/// A client may also, or only, trust the CA of a load balancer.
fn rotated(own: &str, rotation: &Rotation) -> String {
    let current = split_certificates(&rotation.bundle);
    let mut others = split_certificates(own);
    if rotation.step.is_none() || !others.iter().any(|ca| current.contains(ca)) {
        return own.to_owned();
    }

    others.retain(|ca| {
        !current.contains(ca) && !skiff_identity::hash(ca).is_ok_and(|hash| hash.starts_with(&rotation.old))
    });
    [current, others].concat().concat()
}
