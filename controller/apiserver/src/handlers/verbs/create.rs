//! The `create` verb: decode, default, admit, validate and insert.

use super::allocation;
use super::commit::{Committed, Write, commit};
use crate::components::admission::{self, Admission, Operation};
use crate::components::auth::authorize;
use crate::components::auth::rbac::Attributes;
use crate::components::call::Call;
use crate::components::call::decode;
use crate::components::call::metadata;
use crate::components::call::options;
use crate::components::custom::convert;
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_api::{apply, defaults, strategy, validate};
use skiff_json::Value;
use skiff_store::Compare;
use skiff_types::meta;

/// Maximum attempts when a generated name or IP collides.
const ATTEMPTS_MAX: usize = 8;
/// Maximum attempts when a quota is charged, because all creates in the namespace contend for it.
const QUOTA_ATTEMPTS_MAX: usize = 100;

pub async fn create(state: &State, call: &mut Call) -> Result<Reply, Status> {
    options::check(call, "CreateOptions")?;
    let mut object = decode::object(call)?;
    check_namespace(call, &mut object)?;
    defaults::apply_defaults(&call.kind, &mut object);
    insert(state, call, object, true).await
}

/// An update or apply that creates an object also requires the `create` permission, as upstream.
pub async fn authorize_create(state: &State, call: &Call) -> Result<(), Status> {
    let attributes = Attributes { verb: "create".into(), ..Attributes::from(&call.info) };
    authorize::require(&state.authorizer, &call.user, &attributes).await
}

/// The namespace of the body must be that of the path, or absent.
pub fn check_namespace(call: &Call, object: &mut Value) -> Result<(), Status> {
    let object_namespace = meta::namespace(object).to_string();
    let path_namespace = call.key_namespace();
    if call.kind.namespaced && path_namespace.is_empty() {
        return Err(Status::bad_request("this kind of object needs a namespace"));
    }
    // The namespace of a cluster-scoped object is silently dropped.
    if call.kind.namespaced && !object_namespace.is_empty() && object_namespace != path_namespace {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }

    match path_namespace {
        "" => meta::unset(object, "namespace"),
        namespace => meta::set(object, "namespace", namespace),
    }

    Ok(())
}

/// A new object and the state that all attempts share.
struct Draft {
    /// The mutated object, without the IPs that each attempt allocates.
    object: Value,
    /// The name is generated, so a collision is retried.
    is_generated: bool,
    /// The client set a resourceVersion, which is invalid for a create.
    has_resource_version: bool,
    /// Conditions that must still hold at commit.
    guards: Vec<Compare>,
}

impl Draft {
    async fn admit(
        state: &State,
        call: &mut Call,
        mut object: Value,
        should_track_fields: bool,
    ) -> Result<Self, Status> {
        let now = state.now();
        metadata::dedupe_owners(call, &mut object);
        for key in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
            meta::unset(&mut object, key);
        }
        // An applier has recorded its fields already.
        if should_track_fields {
            metadata::track_managed_fields(
                &call.kind,
                None,
                &mut object,
                &call.manager(),
                apply::Operation::Update,
                "",
                now,
            );
        }

        let guards = guards(state, call).await?;
        let mut admission = Admission { chain: &state.admission, call, operation: Operation::Create, old: None };
        admission.mutate(&mut object).await?;
        check_namespace(call, &mut object)?;

        let has_resource_version = !matches!(meta::resource_version(&object), "" | "0");
        metadata::stamp_new(&mut object, &state.config.outside, now);
        let is_generated = meta::name(&object).is_empty() && !meta::generate_name(&object).is_empty();
        Ok(Draft { object, is_generated, has_resource_version, guards })
    }

    /// Generates a new name if the object uses `generateName`.
    fn generate_name(&mut self, state: &State) {
        if self.is_generated {
            metadata::generate_name(&mut self.object, &state.config.outside);
        }
    }
}

/// Conditions that the namespace and the CRD are unchanged. An object created during their deletion would be orphaned.
async fn guards(state: &State, call: &Call) -> Result<Vec<Compare>, Status> {
    let mut guards = state.definitions.guards(&call.kind)?;
    let namespace = admission::check_target_namespace(state, call).await?;
    guards.extend(namespace.map(|(key, revision)| Compare::mod_revision(key.into_bytes(), revision)));
    Ok(guards)
}

/// Prepares, validates and admits a named object, and builds its write. Validating webhooks are skipped if
/// `is_reviewed`.
async fn prepare(state: &State, call: &mut Call, object: &mut Value, is_reviewed: bool) -> Result<Write, Status> {
    let kind = call.kind.clone();
    strategy::prepare_for_create(&kind, object);
    let errors = validate::create(&kind, object);
    super::validation::finish(state, call, object, None, errors).await?;

    let mut admission = Admission { chain: &state.admission, call, operation: Operation::Create, old: None };
    admission.validate(object).await?;
    if !is_reviewed {
        admission.call_validating_webhooks(object).await?;
    }

    let claims = allocation::claim(state, &kind, object, None).await?;
    let also = admission::quota::charge(state, call, object, None).await?;
    call.add_write_warnings(object, None);
    admission::host_claims::stamp(state, call, object, None).await?;

    Ok(Write {
        key: keys::object(&kind, call.key_namespace(), meta::name(object)),
        expected: 0,
        value: Some(convert::to_store(&state.converter, &kind, object).await?),
        claims,
        guards: Vec::new(),
        also,
        fence: call.fence,
    })
}

/// Stores a decoded, defaulted object. `should_track_fields` records managed fields for the request's manager.
pub async fn insert(state: &State, call: &mut Call, object: Value, should_track_fields: bool) -> Result<Reply, Status> {
    let kind = call.kind.clone();
    let mut draft = Draft::admit(state, call, object, should_track_fields).await?;
    let mut attempt = 0;
    draft.generate_name(state);
    let mut is_reviewed = false;

    loop {
        attempt += 1;
        let mut object = draft.object.clone();
        let mut write = prepare(state, call, &mut object, is_reviewed).await?;
        is_reviewed = true;
        let key = write.key.clone();
        let name = &meta::name(&object).to_owned();
        // Freed before the wait, so that the next request reuses the memory while it is in the CPU's cache.
        drop(object);

        if call.dry_run() {
            if let Some(existing) = state.read_key(&key, Consistency::Linearizable).await? {
                return Err(already_exists_error(call, name, &existing));
            }
            let object = Stored { bytes: write.value.unwrap_or_default(), revision: 0 };
            return Ok(Reply::Object { code: 201, kind, object });
        }
        if draft.has_resource_version {
            return Err(Status::generic("resourceVersion should not be set on objects to be created"));
        }

        write.guards.clone_from(&draft.guards);
        let attempts_max = if write.also.is_empty() { ATTEMPTS_MAX } else { QUOTA_ATTEMPTS_MAX };
        if let Committed::Done(object) = commit(state, write).await? {
            return Ok(Reply::Object { code: 201, kind, object });
        }

        match state.read_key(&key, Consistency::Linearizable).await? {
            Some(existing) if !draft.is_generated => return Err(already_exists_error(call, name, &existing)),
            _ if attempt >= attempts_max => {
                return Err(Status::server_timeout(&kind.group, &kind.plural, "create", 1));
            }
            Some(_) => {
                draft.generate_name(state);
                is_reviewed = false;
            }
            // An IP collided, or the namespace or its quota changed. Retry with the same name.
            None => {}
        }

        // The CRD may have changed during the webhook calls.
        if !call.kind.is_builtin() {
            state.definitions.reach(&state.store).await?;
        }
        draft.guards = guards(state, call).await?;
    }
}

fn already_exists_error(call: &Call, name: &str, existing: &Stored) -> Status {
    let mut status = Status::already_exists(&call.kind.group, &call.kind.plural, name);
    if meta::is_being_deleted(&existing.decode()) {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status
}
