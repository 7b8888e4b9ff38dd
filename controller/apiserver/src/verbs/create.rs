//! `create`: decode, default, admit, prepare, validate, and put it where nothing is yet.

use crate::admission::{self, Admission, Operation};
use crate::allocation;
use crate::answer::Answer;
use crate::auth::authorize;
use crate::auth::rbac::Attributes;
use crate::call::Call;
use crate::custom::convert;
use crate::decode;
use crate::metadata;
use crate::state::State;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Fresh;
use crate::verbs::commit::{Committed, Write, commit};
use crate::verbs::options;
use serde_json::Value;
use skiff_api::meta;
use skiff_api::status::Status;
use skiff_api::{apply, defaults, strategy, validate};
use skiff_store::Compare;

/// How often a generated name or an address is drawn again.
const ATTEMPTS_MAX: usize = 8;
/// The same where quotas count the object: everybody who creates in the namespace then writes the same quota.
const QUOTA_ATTEMPTS_MAX: usize = 100;

pub async fn create(state: &State, call: &mut Call) -> Result<Answer, Status> {
    options::check(call, "CreateOptions")?;
    let mut object = decode::object(call)?;
    check_namespace(call, &mut object)?;
    defaults::apply_defaults(&call.kind, &mut object);
    insert(state, call, object, true).await
}

/// A change that makes its object needs the right to create it, beside its own (as upstream: create by update and by apply).
pub async fn require_right(state: &State, call: &Call) -> Result<(), Status> {
    let wanted = Attributes { verb: "create".into(), ..Attributes::from(&call.info) };
    authorize::require(&state.authorizer, &call.user, &wanted).await
}

/// The namespace of the body must be that of the path, or absent.
pub fn check_namespace(call: &Call, object: &mut Value) -> Result<(), Status> {
    let given = meta::namespace(object).to_string();
    let wanted = call.key_namespace();
    if call.kind.namespaced && wanted.is_empty() {
        return Err(Status::bad_request("an empty namespace may not be set during creation"));
    }
    // What has no namespace is taken without the one that its file gives it.
    if call.kind.namespaced && !given.is_empty() && given != wanted {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    match wanted {
        "" => meta::unset(object, "namespace"),
        ns => meta::set(object, "namespace", ns),
    }
    Ok(())
}

/// An object that is to be made, with what is the same for each attempt.
struct Draft {
    /// Complete but for what is drawn anew each time: addresses.
    object: Value,
    /// The name is drawn: one that is taken is no error.
    is_generated: bool,
    /// Whoever names a version means an object that is there.
    names_version: bool,
    /// What must not change before the object is there.
    guards: Vec<Compare>,
}

impl Draft {
    async fn admit(state: &State, call: &mut Call, mut object: Value, track: bool) -> Result<Self, Status> {
        let now = state.now();
        metadata::dedupe_owners(call, &mut object);
        for key in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
            meta::unset(&mut object, key);
        }
        // An applier has recorded its fields already.
        if track {
            metadata::track(&call.kind, None, &mut object, &call.manager(), apply::Operation::Update, "", now);
        }
        let guards = guards(state, call).await?;
        let mut admission = Admission { chain: &state.admission, call, operation: Operation::Create, old: None };
        admission.mutate(&mut object).await?;
        check_namespace(call, &mut object)?;
        let names_version = !matches!(meta::resource_version(&object), "" | "0");
        metadata::stamp_new(&mut object, &state.config.outside, now);
        let is_generated = meta::name(&object).is_empty() && !meta::generate_name(&object).is_empty();
        Ok(Draft { object, is_generated, names_version, guards })
    }

    /// Gives the object another name of its own, where that is drawn.
    fn draw_name(&mut self, state: &State) {
        if self.is_generated {
            metadata::generate_name(&mut self.object, &state.config.outside);
        }
    }
}

/// The namespace as it is admitted, and the definition of the object's kind: what is made while either goes would stay behind.
async fn guards(state: &State, call: &Call) -> Result<Vec<Compare>, Status> {
    let mut guards = state.definitions.guards(&call.kind)?;
    let namespace = admission::namespace_of_new(state, call).await?;
    guards.extend(namespace.map(|(key, revision)| Compare::mod_revision(key.into_bytes(), revision)));
    Ok(guards)
}

/// Prepares, validates and admits an object that has its name, and says what is to be written for it. Others are asked about it unless `is_asked`.
async fn prepare(state: &State, call: &mut Call, object: &mut Value, is_asked: bool) -> Result<Write, Status> {
    let kind = call.kind.clone();
    strategy::prepare_for_create(&kind, object);
    let errors = validate::create(&kind, object);
    super::validation::finish(state, call, object, None, errors).await?;
    let mut admission = Admission { chain: &state.admission, call, operation: Operation::Create, old: None };
    admission.validate(object).await?;
    if !is_asked {
        admission.ask(object).await?;
    }
    let claims = allocation::claim(state, &kind, object, None).await?;
    let also = admission::quota::charge(state, call, object, None).await?;
    call.warn_of_write(object, None);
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

/// Stores a decoded, defaulted object. With `track`, managed fields are recorded for the request's manager.
pub async fn insert(state: &State, call: &mut Call, object: Value, track: bool) -> Result<Answer, Status> {
    let kind = call.kind.clone();
    let mut draft = Draft::admit(state, call, object, track).await?;
    let mut attempt = 0;
    draft.draw_name(state);
    let mut is_asked = false;
    loop {
        attempt += 1;
        let mut object = draft.object.clone();
        let mut write = prepare(state, call, &mut object, is_asked).await?;
        is_asked = true;
        let (key, name) = (write.key.clone(), meta::name(&object));
        if call.dry_run() {
            if let Some(existing) = state.read_key(&key, Fresh::Linearizable).await? {
                return Err(exists(call, name, &existing));
            }
            let object = Stored { bytes: write.value.unwrap_or_default(), revision: 0 };
            return Ok(Answer::Object { code: 201, kind, object });
        }
        if draft.names_version {
            return Err(Status::generic("resourceVersion should not be set on objects to be created"));
        }
        write.guards.clone_from(&draft.guards);
        let attempts_max = if write.also.is_empty() { ATTEMPTS_MAX } else { QUOTA_ATTEMPTS_MAX };
        if let Committed::Done(object) = commit(state, write).await? {
            return Ok(Answer::Object { code: 201, kind, object });
        }
        match state.read_key(&key, Fresh::Linearizable).await? {
            Some(existing) if !draft.is_generated => return Err(exists(call, name, &existing)),
            _ if attempt >= attempts_max => {
                return Err(Status::server_timeout(&kind.group, &kind.plural, "create", 1));
            }
            Some(_) => {
                draft.draw_name(state);
                is_asked = false;
            }
            // Somebody took the address, or the namespace or its quota changed: the same once more.
            None => {}
        }
        // They may have been changed while others were asked.
        if !call.kind.is_of_kubernetes() {
            state.definitions.reach(&state.store).await?;
        }
        draft.guards = guards(state, call).await?;
    }
}

fn exists(call: &Call, name: &str, existing: &Stored) -> Status {
    let mut status = Status::already_exists(&call.kind.group, &call.kind.plural, name);
    if meta::is_being_deleted(&existing.decode()) {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status
}
