//! Issues, lists and revokes the credentials that deploy to the client's namespace.
//!
//! A credential is the token of a ServiceAccount in a separate namespace, and a RoleBinding in the project's. Deleting
//! the account invalidates the token, even if another account gets its name.

use anyhow::{Context as _, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use skiff_api::admission::deployer::{
    ENFORCE_LABEL, GROUP, NAMESPACE, ROLE, excess_of_pod, excess_of_secret, excess_priority,
};
use skiff_client::kinds::{ClusterRole, Namespace, Role, RoleBinding, Secret, ServiceAccount};
use skiff_client::{Api, Collection, Error, Patch, ResultExt as _, Selector};
use skiff_json::{Value, json};
use skiff_types::meta;

const RBAC: &str = "rbac.authorization.k8s.io";
const MANAGER: &str = "skiff-compose";
const EXPIRES: &str = "compose.skiff.dev/expires";
/// The API version, the resource, and where it has a pod.
const POD_OWNERS: [(&str, &str, &str); 6] = [
    ("v1", "pods", ""),
    ("apps/v1", "deployments", "/spec/template"),
    ("apps/v1", "daemonsets", "/spec/template"),
    ("apps/v1", "statefulsets", "/spec/template"),
    ("batch/v1", "jobs", "/spec/template"),
    ("batch/v1", "cronjobs", "/spec/jobTemplate/spec/template"),
];

#[derive(Serialize)]
pub struct Credential {
    pub name: String,
    pub created: String,
    pub expires: String,
}

/// Whether a text starts with the user name of such a credential.
pub fn is_deployer(user: &str) -> bool {
    user.starts_with(&format!("system:serviceaccount:{NAMESPACE}:"))
}

fn accounts(api: &Api) -> Collection<Value> {
    api.namespaced::<ServiceAccount>(NAMESPACE).raw()
}

fn account_name(api: &Api, name: &str) -> String {
    format!("{}.{name}", api.namespace)
}

fn binding_name(name: &str) -> String {
    format!("{ROLE}:{name}")
}

/// Fails if a credential for this namespace would have more power than its role. It changes nothing.
pub async fn ensure_confinable(api: &Api) -> anyhow::Result<()> {
    let namespace = &api.namespace;
    let is_system = namespace.starts_with("kube-") || namespace.starts_with("skiff-");
    ensure!(!is_system, "the namespace {namespace} is reserved for the cluster; choose another with -n");

    let role = api.all::<ClusterRole>().raw().get_opt(ROLE).await.context("only an administrator can grant access")?;
    ensure!(
        role.is_some(),
        "the servers run an earlier release, which cannot confine a credential; run `skiff upgrade`"
    );

    let classes = api.dynamic("scheduling.k8s.io/v1", "priorityclasses", "").list(&Selector::ALL).await?;
    let classes = Vec::from_iter(&classes);

    // Whoever writes a pod's ConfigMaps, volumes or image has the rights of that pod.
    let mut problems = Vec::new();
    for (version, resource, pointer) in POD_OWNERS {
        for object in api.dynamic(version, resource, namespace).list(&Selector::ALL).await? {
            let excess =
                object.pointer(pointer).and_then(|pod| excess_of_pod(pod).or_else(|| excess_priority(pod, &classes)));
            problems.extend(excess.map(|excess| format!("{resource}/{} {excess}", meta::name(&object))));
        }
    }
    for secret in api.namespaced::<Secret>(namespace).raw().list(&Selector::ALL).await? {
        problems.extend(excess_of_secret(&secret).map(|excess| format!("secrets/{} {excess}", meta::name(&secret))));
    }

    ensure!(
        problems.is_empty(),
        "a credential for the namespace {namespace} would get the rights of these:\n{}\nnothing was changed; use named \
         volumes in place of a node's folders, and move privileged services to another project",
        problems.join("\n")
    );
    Ok(())
}

/// Returns the token of a new credential for a namespace that has passed [`ensure_confinable`].
pub async fn grant(api: &Api, name: &str, ttl: SignedDuration) -> anyhow::Result<String> {
    prepare(api).await?;

    let expires = meta::format_time(Timestamp::now() + ttl);
    let account = account_name(api, name);
    let metadata = json!({"name": account, "annotations": {EXPIRES: expires}});
    match accounts(api).create(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata})).await {
        Err(Error::AlreadyExists(_)) => {
            bail!("{name} has a credential; choose another name, or run `skiff compose access revoke {name}` first")
        }
        created => created?,
    };

    let subject = json!({"kind": "ServiceAccount", "name": account, "namespace": NAMESPACE});
    bind(api, &api.namespace, &binding_name(name), "ClusterRole", &subject).await?;

    let spec = json!({"expirationSeconds": ttl.as_secs()});
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    let response = accounts(api).subresource("token").create_for(&account, &request).await?;
    Ok(response["status"]["token"].as_str().context("the server issued no token")?.to_owned())
}

/// Enforces Pod Security, and creates what all credentials share.
async fn prepare(api: &Api) -> anyhow::Result<()> {
    let namespaces = api.all::<Namespace>().raw();
    let own = namespaces.get(&api.namespace).await?;
    if !matches!(meta::label(&own, ENFORCE_LABEL), Some("baseline" | "restricted")) {
        let patch = json!({"metadata": {"labels": {ENFORCE_LABEL: "baseline"}}});
        namespaces.patch(&api.namespace, Patch::Merge(&patch)).await?;
        eprintln!("the namespace {} now enforces the Pod Security level baseline", api.namespace);
    }

    let shared = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    namespaces.apply(NAMESPACE, MANAGER, &shared).await?;

    // A site gets HTTPS by default only if its deployer can see that the cluster has ACME.
    let rule =
        json!({"verbs": ["list"], "apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["skiff-acme"]});
    let role = json!({"apiVersion": format!("{RBAC}/v1"), "kind": "Role", "metadata": {"name": ROLE}, "rules": [rule]});
    api.namespaced::<Role>("kube-system").raw().apply(ROLE, MANAGER, &role).await?;
    bind(api, "kube-system", ROLE, "Role", &json!({"apiGroup": RBAC, "kind": "Group", "name": GROUP})).await
}

async fn bind(api: &Api, namespace: &str, name: &str, role_kind: &str, subject: &Value) -> anyhow::Result<()> {
    let binding = json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding", "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC, "kind": role_kind, "name": ROLE}, "subjects": [subject],
    });

    api.namespaced::<RoleBinding>(namespace).raw().apply(name, MANAGER, &binding).await?;
    Ok(())
}

/// Includes another namespace's credentials that this one admits, as after a restore under another name.
pub async fn list(api: &Api) -> anyhow::Result<Vec<Credential>> {
    let prefix = account_name(api, "");
    let accounts = accounts(api).list(&Selector::ALL).await?;
    let bindings = api.namespaced::<RoleBinding>(&api.namespace).raw().list(&Selector::ALL).await?;

    let bound_name = |account: &Value| {
        let is_account = |subject: &Value| subject["namespace"] == NAMESPACE && subject["name"] == meta::name(account);
        let mut bound = bindings.iter().filter(|binding| meta::list_at(binding, &["subjects"]).iter().any(is_account));
        bound.find_map(|binding| meta::name(binding).strip_prefix(&binding_name("")))
    };
    let credentials = accounts.iter().filter_map(|account| {
        Some(Credential {
            name: meta::name(account).strip_prefix(&prefix).or_else(|| bound_name(account))?.into(),
            created: meta::str_at(account, &["metadata", "creationTimestamp"]).into(),
            expires: meta::annotation(account, EXPIRES).unwrap_or_default().into(),
        })
    });
    Ok(credentials.collect())
}

pub async fn revoke(api: &Api, name: &str) -> anyhow::Result<()> {
    let account = accounts(api).delete(&account_name(api, name)).await.if_found()?;
    let binding = api.namespaced::<RoleBinding>(&api.namespace).raw().delete(&binding_name(name)).await.if_found()?;

    ensure!(
        account.or(binding).is_some(),
        "{name} has no credential for the namespace {}; see `skiff compose access ls`",
        api.namespace
    );
    Ok(())
}
