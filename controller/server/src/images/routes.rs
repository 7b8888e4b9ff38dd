//! Serves the routes for images, with the same rights as the registry's API.

use super::registry_api::{CatalogNames, GROUP, right};
use super::{catalog, inspection, naming, operations, outside};
use crate::ServerState;
use crate::messaging::response::Reply;
use crate::messaging::router::{Call, Router};
use crate::state::features::Images;
use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use skiff_api::status::Status;
use skiff_apiserver::{Permission, PermissionCheck};
use skiff_client::images::record_of;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet as pb;
use skiff_registry::{Permission as Action, RegistryError, Repository};
use skiff_routes::Stream;
use skiff_routes::images::{
    self, CopyRequest, Found, ImageRecord, Inspect, Inspected, Lookup, Naming, Offer, Plan, Pull, PullEvent, RESOURCE,
};
use skiff_runtime::image::{Digest, ImageName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

type Registry = Arc<skiff_registry::Registry<CatalogNames>>;

/// Two references for each service of the largest release.
const INSPECTED_MAX: usize = 1000;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

pub fn add(router: &mut Router<Images>, registry: &Registry) {
    router.json(&images::LIST, list);
    router.json(&images::REMOVE, remove);
    router.reply(&images::PULL, pull);
    router.reply(&images::COPY, copy);
    router.json(&images::INSPECT, inspect);

    let [finder, planner, publisher] = [registry; 3].map(Arc::clone);
    router.json(&images::FIND, move |call| find(finder.clone(), call));
    router.json(&images::PLAN, move |call| plan(planner.clone(), call));
    router.json(&images::PUBLISH, move |call| publish(publisher.clone(), call));
}

async fn list(Call { server, may, .. }: Call<Images, ()>) -> Result<Vec<ImageRecord>, Status> {
    let mut readable = Vec::new();
    let reads_all = may(read_in("")).await;
    for record in catalog::all(&server.store).await.map_err(failed)? {
        let Ok(name) = ImageName::parse(&record.reference) else { continue };
        if reads_all || may(right_on(Action::Pull, &name)).await {
            readable.push(record_of(record));
        }
    }

    // To a user without any right, an empty list would suggest that the cluster has no images.
    if readable.is_empty() && !reads_all && !reads_in_any_namespace(&server, &may).await {
        return Err(denial(&read_in("")));
    }
    Ok(readable)
}

async fn reads_in_any_namespace(server: &ServerState, may: &PermissionCheck) -> bool {
    let permissions: Vec<_> = server.view.read().namespaces.iter().map(|(key, _)| read_in(&key.name)).collect();
    for permission in permissions {
        if may(permission).await {
            return true;
        }
    }
    false
}

async fn find(
    registry: Registry,
    Call { server, request, may, .. }: Call<Images, Lookup>,
) -> Result<Option<Found>, Status> {
    let name = naming::name(&server, &request.reference).map_err(invalid)?;
    let by_host = naming::by_recorded_host(&server.store, &name).await.map_err(catalog::unavailable).map_err(failed)?;

    let mut readable = Vec::new();
    for candidate in [Some(name.clone()), by_host].into_iter().flatten() {
        if may(right_on(Action::Pull, &candidate)).await {
            readable.push(candidate);
        }
    }
    if readable.is_empty() {
        return Err(denial(&right_on(Action::Pull, &name)));
    }

    for name in readable {
        let Some(found) = operations::find_by_name(&server, name.clone(), None).await.map_err(failed)? else {
            continue;
        };
        let mut repository = Repository::of(&name);
        if let Some(old) = name.without_library()
            && !registry.has_image(&repository, &found.root).await.map_err(unavailable)?
        {
            repository = Repository::of(&old);
        }

        let request = pb::ImageRequest { architecture: request.architecture, ..Default::default() };
        let record = operations::describe(&server, found, request).await.map_err(failed)?.pop();
        return Ok(record.map(|record| Found {
            repository: repository.path,
            manifest: record.manifest,
            blobs: record.blobs,
        }));
    }
    Ok(None)
}

async fn plan(registry: Registry, Call { server, request, may, .. }: Call<Images, Offer>) -> Result<Plan, Status> {
    let repository = Repository::of(&naming::name(&server, &request.reference).map_err(invalid)?);
    require(&may, right(Action::Push, &repository)).await?;

    let blobs = request.blobs.keys().map(|text| Digest::parse(text)).collect::<Result<_, _>>().map_err(invalid)?;
    let may_read = |source: Repository| may(right(Action::Pull, &source));
    let missing = registry.mount_all(&repository, blobs, &may_read).await.map_err(unavailable)?;

    // An upload that fails halfway would occupy the remaining space for an hour.
    let bytes = missing.iter().map(|blob| request.blobs[blob.as_str()]).fold(0, u64::saturating_add);
    if bytes > 0 && !server.images.store.has_space(bytes) {
        return Err(invalid(format!(
            "no space is left for images on {}, which needs {bytes} more bytes besides its reserve; free some \
             (`skiff image rm` removes images stored on servers), or put --data-dir on a larger disk",
            server.options.name
        )));
    }
    Ok(Plan { repository: repository.path, missing: missing.iter().map(Digest::to_string).collect() })
}

async fn publish(registry: Registry, call: Call<Images, Vec<Naming>>) -> Result<Vec<ImageRecord>, Status> {
    let Call { server, request, may, .. } = call;
    if request.is_empty() {
        return Err(invalid("the request names no image"));
    }

    let mut named = Vec::new();
    for Naming { reference, manifest } in request {
        let name = naming::name(&server, &reference).map_err(invalid)?;
        let manifest = Digest::parse(&manifest).map_err(invalid)?;
        require(&may, right_to_name(&name, &manifest)).await?;

        if !registry.has_image(&Repository::of(&name), &manifest).await.map_err(unavailable)? {
            return Err(invalid(format!("{} lacks a part of the image {manifest}; upload it again", name.family())));
        }
        named.push((name, manifest));
    }

    let entering = server.images.entering.read().await;
    let records = operations::publish(&server, named.clone(), entering).await.map_err(failed)?;
    for (name, manifest) in &named {
        registry.release_image(&Repository::of(name), manifest).await.map_err(unavailable)?;
    }
    Ok(records.into_iter().map(record_of).collect())
}

async fn remove(Call { server, request, may, .. }: Call<Images, String>) -> Result<ImageRecord, Status> {
    let name = naming::name(&server, &request).map_err(invalid)?;
    require(&may, right_on(Action::Delete, &name)).await?;

    operations::remove(&server, &request).await.map(record_of).map_err(failed)
}

async fn pull(Call { server, request, may, .. }: Call<Images, Pull>) -> Result<Reply<Stream>, Status> {
    require(&may, create_anywhere(&ImageName::parse(&request.reference).map_err(invalid)?)).await?;

    let (sender, progress) = tokio::sync::watch::channel(pb::PullProgress::default());
    let request = pb::PullRequest { reference: request.reference, docker_config: request.docker_config.into() };
    Ok(report(async move { operations::pull(&server, request, sender).await }, progress))
}

async fn copy(Call { server, request, may, .. }: Call<Images, CopyRequest>) -> Result<Reply<Stream>, Status> {
    let name = ImageName::parse(&request.pull.reference).map_err(invalid)?;
    require_pods(&may, &request.namespace).await?;
    require(&may, right_on(Action::Push, &name.copy_in(&request.namespace))).await?;

    // The events only show the client that the server is alive.
    let (_, progress) = tokio::sync::watch::channel(pb::PullProgress::default());
    Ok(report(
        async move { outside::copy(&server, &request.namespace, &name, request.pull.docker_config).await },
        progress,
    ))
}

async fn inspect(
    Call { server, request, may, .. }: Call<Images, Inspect>,
) -> Result<BTreeMap<String, Inspected>, Status> {
    require_pods(&may, &request.namespace).await?;

    let mut found = BTreeMap::new();
    for reference in request.references.into_iter().take(INSPECTED_MAX) {
        match inspection::inspect(&server, &request.namespace, &reference).await {
            Ok(image) => found.extend(image.map(|image| (reference, image))),
            // A node reports what is wrong with this image.
            Err(NodeApiError::Rejected(reason)) => tracing::debug!(reference, "cannot inspect an image: {reason}"),
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(found)
}

async fn require_pods(may: &PermissionCheck, namespace: &str) -> Result<(), Status> {
    if namespace.is_empty() || namespace.contains('/') {
        return Err(Status::bad_request(format!("{namespace:?} is not the name of a namespace")));
    }

    let permission = Permission {
        verb: "create".into(),
        resource: "pods".into(),
        namespace: namespace.into(),
        ..Permission::default()
    };
    if may(permission).await {
        return Ok(());
    }
    Err(Status::failure(403, "Forbidden", format!("you cannot create pods in the namespace {namespace:?}")))
}

/// Streams the events of a pull. It runs while a slow client does not read, and stops when the client leaves.
fn report(
    pull: impl Future<Output = Result<pb::ImageRecord, NodeApiError>> + Send + 'static,
    progress: tokio::sync::watch::Receiver<pb::PullProgress>,
) -> Reply<Stream> {
    let task = AbortOnDropHandle::new(tokio::spawn(pull));

    let events = stream::unfold(Some((task, progress)), |state| async {
        let (mut task, progress) = state?;
        let outcome = tokio::time::timeout(PROGRESS_INTERVAL, &mut task).await;

        let pb::PullProgress { layers, layers_total, bytes, bytes_total, .. } = *progress.borrow();
        let update = PullEvent::Progress { layers, layers_total, bytes, bytes_total };
        let last = match outcome {
            Err(_) => return Some((vec![update], Some((task, progress)))),
            Ok(Ok(Ok(record))) => PullEvent::Pulled(record_of(record)),
            Ok(Ok(Err(error))) => PullEvent::Failed(error.to_string()),
            Ok(Err(panic)) => PullEvent::Failed(panic.to_string()),
        };
        Some((vec![update, last], None))
    });

    let lines = events.flat_map(stream::iter).map(|event| skiff_json::to_string(&event).map(|line| line + "\n"));
    Reply::stream("application/x-ndjson", Body::from_stream(lines))
}

pub(crate) fn right_on(action: Action, name: &ImageName) -> Permission {
    right(action, &Repository::of(name))
}

/// An archive may hold one platform under the digest of its index. Nothing can verify that, so a tenant could use it
/// to replace an image that others have pinned.
fn right_to_name(name: &ImageName, manifest: &Digest) -> Permission {
    match &name.digest {
        Some(claimed) if claimed != manifest => create_anywhere(name),
        _ => right_on(Action::Push, name),
    }
}

fn create_anywhere(name: &ImageName) -> Permission {
    Permission { namespace: String::new(), name: name.family(), ..right_on(Action::Push, name) }
}

fn read_in(namespace: &str) -> Permission {
    Permission {
        verb: "get".into(),
        group: GROUP.into(),
        resource: RESOURCE.into(),
        namespace: namespace.into(),
        name: String::new(),
    }
}

pub(crate) async fn require(may: &PermissionCheck, permission: Permission) -> Result<(), Status> {
    if may(permission.clone()).await { Ok(()) } else { Err(denial(&permission)) }
}

fn denial(Permission { verb, namespace, name, .. }: &Permission) -> Status {
    let role = if verb == "get" { "skiff:image-puller" } else { "skiff:image-pusher" };
    let object = if name.is_empty() { String::new() } else { format!(" {name:?}") };
    let (scope, binding) = match (namespace.as_str(), name.as_str()) {
        ("", "") => ("in any namespace".to_owned(), "RoleBinding"),
        ("", _) => ("at the cluster scope".to_owned(), "ClusterRoleBinding"),
        _ => (format!("in the namespace {namespace:?}"), "RoleBinding"),
    };

    let message = format!(
        "{RESOURCE}.{GROUP}{object} is forbidden: you cannot {verb} {RESOURCE} {scope}; that needs a {binding} to the \
         ClusterRole {role}"
    );
    Status::failure(403, "Forbidden", message)
}

fn invalid(error: impl ToString) -> Status {
    Status::failure(409, "Conflict", error.to_string())
}

fn unavailable(error: RegistryError) -> Status {
    Status::service_unavailable(error.message)
}

fn failed(error: NodeApiError) -> Status {
    match error {
        NodeApiError::Unavailable(message) => Status::service_unavailable(message),
        error => invalid(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_names_only_its_own_images_by_their_real_digests() {
        let manifest = Digest::of(b"manifest");
        for (reference, namespace) in [
            ("skiff.local/shop/web:1".to_owned(), "shop"),
            (format!("skiff.local/shop/web@{manifest}"), "shop"),
            (format!("skiff.local/shop/web:1@{}", Digest::of(b"other")), ""),
            ("shop/web".to_owned(), ""),
            ("skiff.local:5000/shop/web".to_owned(), ""),
        ] {
            let name = ImageName::parse(&reference).unwrap();

            assert_eq!(right_to_name(&name, &manifest).namespace, namespace, "{reference}");
            assert_eq!(create_anywhere(&name).namespace, "");
        }
    }
}
