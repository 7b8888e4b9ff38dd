//! The `delete` and `deletecollection` verbs, with grace periods and finalizers.

use super::allocation;
use super::commit::{Committed, Write, commit};
use super::read;
use crate::components::admission::{Admission, Operation};
use crate::components::call::Call;
use crate::components::call::delete_options::DeleteOptions;
use crate::handlers::reply::Reply;
use crate::handlers::request_log;
use crate::handlers::state::State;
use crate::protocol::http::list::List;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Consistency;
use bytes::Bytes;
use jiff::Timestamp;
use skiff_api::registry::Deletion;
use skiff_api::status::Status;
use skiff_api::{Kind, strategy};
use skiff_json::{Value, json};
use skiff_types::meta;

const ATTEMPTS_MAX: usize = 16;

/// Whether an object that is being deleted has nothing left to wait for.
pub fn is_finished(kind: &Kind, object: &Value) -> bool {
    meta::is_being_deleted(object)
        && meta::finalizers(object).is_empty()
        && meta::i64_at(object, &["metadata", "deletionGracePeriodSeconds"]).unwrap_or(0) == 0
        && (kind.rules.deletion() != Deletion::AfterContents
            || meta::list_at(object, &["spec", "finalizers"]).is_empty())
}

/// The action for a delete request.
#[derive(Debug)]
enum Step {
    /// No change; the object is already being deleted.
    Stay,
    /// Mark it for deletion. Its finalizers or its agent complete the deletion.
    Mark(Value),
    /// Remove it. The value is its final state, for the response.
    Remove(Value),
}

/// Decides, as a function of the object and the clock.
fn plan(kind: &Kind, object: &Value, options: &DeleteOptions, now: Timestamp) -> Step {
    let mut new = object.clone();
    let orphans_by_default = kind.rules.orphans_by_default() && !meta::is_being_deleted(object);
    let finalizers = options.finalizers(meta::finalizers(object), orphans_by_default);
    if finalizers.is_empty() {
        meta::unset(&mut new, "finalizers");
    } else {
        meta::set(&mut new, "finalizers", json!(finalizers));
    }
    if kind.rules.deletion() == Deletion::AfterContents {
        return plan_after_contents(kind, object, new, now);
    }

    let is_marked = meta::is_being_deleted(object);
    let old_grace = meta::i64_at(object, &["metadata", "deletionGracePeriodSeconds"]);
    let mut grace = strategy::grace_period(kind, object, options.grace_seconds);
    if is_marked && let Some(old) = old_grace {
        // A repeated delete can only shorten the grace period.
        grace = if options.grace_seconds.is_some() { grace.min(old) } else { old };
    }
    let deletion_time = |grace: i64| match meta::deletion_timestamp(object).zip(old_grace) {
        Some((deadline, old)) => meta::seconds_after(meta::seconds_after(deadline, old.saturating_neg()), grace),
        None => meta::seconds_after(now, grace),
    };

    let is_unblocked = finalizers.is_empty() || skiff_types::bug!("finalizers_ignored");
    if grace == 0 && is_unblocked && (is_marked || kind.rules.deletion() != Deletion::Graceful) {
        let mut final_state = object.clone();
        if old_grace.is_some_and(|old| old > 0) {
            meta::set(&mut final_state, "deletionTimestamp", meta::format_time(deletion_time(0)));
            meta::set(&mut final_state, "deletionGracePeriodSeconds", 0);
        }
        return Step::Remove(final_state);
    }

    if is_marked && old_grace.unwrap_or(0) == grace {
        return if new == *object { Step::Stay } else { Step::Mark(new) };
    }
    meta::set(&mut new, "deletionTimestamp", meta::format_time(deletion_time(grace)));
    meta::set(&mut new, "deletionGracePeriodSeconds", grace);
    if meta::generation(object) > 0 {
        meta::set(&mut new, "generation", meta::generation(object) + 1);
    }
    Step::Mark(new)
}

/// Plans the deletion of a Namespace or CRD, whose finalizers hold it until its content is gone.
fn plan_after_contents(kind: &Kind, object: &Value, mut new: Value, now: Timestamp) -> Step {
    if !meta::is_being_deleted(object) {
        meta::set(&mut new, "deletionTimestamp", meta::format_time(now));
        kind.rules.mark_terminating(&mut new, now);
        return Step::Mark(new);
    }
    if meta::list_at(object, &["spec", "finalizers"]).is_empty() && meta::finalizers(object).is_empty() {
        return Step::Remove(object.clone());
    }
    if new == *object { Step::Stay } else { Step::Mark(new) }
}

/// The admission checks that a deletion still needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteAdmission {
    /// Built-in rules, policies and webhooks.
    Full,
    /// Built-in rules only; policies and webhooks already reviewed the request.
    RulesOnly,
    /// No admission.
    Skip,
}

pub async fn delete(state: &State, call: &mut Call) -> Result<Reply, Status> {
    let options = DeleteOptions::read(call)?;
    let name = call.name().to_string();
    if let Some(text) = call.kind.clone().rules.orphan_warning().filter(|_| !options.has_propagation_policy()) {
        call.warn(text);
    }
    delete_one(state, call, &name, &options, DeleteAdmission::Full).await
}

/// Deletes one object of the call's kind and namespace.
pub async fn delete_one(
    state: &State,
    call: &mut Call,
    name: &str,
    options: &DeleteOptions,
    mut checks: DeleteAdmission,
) -> Result<Reply, Status> {
    let kind = call.kind.clone();
    let namespace = call.key_namespace().to_string();
    let key = keys::object(&kind, &namespace, name);
    let mut options = options.clone();
    let mut marked = None;
    let mut just_marked = None;

    for _ in 0..ATTEMPTS_MAX {
        let lookup = match just_marked.take() {
            Some(cached) => Ok(cached),
            None => {
                let current = state.must_read(&kind, &namespace, name, Consistency::Linearizable).await;
                current.map(|current| (current.decode(), current))
            }
        };
        let lookup = lookup.and_then(|(object, current)| {
            check_preconditions(&kind, name, &object, &options).map(|()| (object, current))
        });
        let (object, current) = match (lookup, &marked) {
            // The agent finished the deletion first. The object is gone, or its name was reused.
            (Err(status), Some(final_state)) if matches!(status.code(), 404 | 409) => {
                return Ok(Reply::ok(&kind, Stored::clone(final_state)));
            }
            (lookup, _) => lookup?,
        };
        admit(state, call, &object, checks).await?;

        // Keep the stored version, so that deletion never depends on a conversion webhook.
        let encode = |object: &Value| Stored::encode(object, &kind.kind, meta::api_version(object));
        let step = plan(&kind, &object, &options, state.now());
        let mut write = Write { key: key.clone(), expected: current.revision, fence: call.fence, ..Default::default() };
        let is_removal = matches!(step, Step::Remove(_));
        let is_finishing = matches!(&step, Step::Mark(new) if is_finished(&kind, new)) && !options.dry_run;
        let (bytes, mut new) = match step {
            Step::Stay => return Ok(Reply::ok(&kind, current)),
            Step::Mark(new) => {
                let bytes = encode(&new);
                write.value = Some(bytes.clone());
                (bytes, new)
            }
            Step::Remove(final_state) => {
                write.claims = allocation::release(&kind, &object);
                (encode(&final_state), final_state)
            }
        };

        let committed = commit_step(state, write, bytes, options.dry_run).await?;
        if matches!(committed, Committed::Done(_)) && !options.dry_run {
            request_log::deletion(call, &object);
        }
        match committed {
            Committed::Done(_) if is_removal && !kind.rules.is_returned_by_deletion() => {
                let status = Status::deleted(&kind.group, &kind.plural, name, meta::uid(&object));
                return Ok(Reply::success(status));
            }
            // A pod with no grace period is marked first, so that watchers see the change, and then removed. The
            // resourceVersion precondition applied to the first step only.
            Committed::Done(stored) if is_finishing => {
                options.uid = Some(meta::uid(&object).to_owned());
                options.resource_version = None;
                checks = if checks == DeleteAdmission::Full { DeleteAdmission::RulesOnly } else { checks };
                meta::set(&mut new, "resourceVersion", stored.revision.to_string());
                just_marked = Some((new, stored.clone()));
                marked = Some(stored);
            }
            Committed::Done(stored) => return Ok(Reply::ok(&kind, stored)),
            Committed::Raced => {}
        }
    }
    Err(Status::conflict(&kind.group, &kind.plural, name, Status::MODIFIED))
}

/// Commits the mark or removal. `bytes` is the object's resulting or final state.
async fn commit_step(state: &State, write: Write, bytes: Bytes, dry_run: bool) -> Result<Committed, Status> {
    if dry_run {
        return Ok(Committed::Done(Stored { bytes, revision: write.expected }));
    }
    let is_removal = write.value.is_none();
    Ok(match commit(state, write).await? {
        Committed::Done(deleted) if is_removal => Committed::Done(Stored { bytes, revision: deleted.revision }),
        committed => committed,
    })
}

/// Runs admission for a deletion.
async fn admit(state: &State, call: &mut Call, object: &Value, checks: DeleteAdmission) -> Result<(), Status> {
    let mut admission = Admission { chain: &state.admission, call, operation: Operation::Delete, old: Some(object) };
    if checks != DeleteAdmission::Skip {
        admission.check_builtin_rules(&Value::Null).await?;
    }
    if checks == DeleteAdmission::Full { admission.review(&mut Value::Null).await } else { Ok(()) }
}

fn check_preconditions(kind: &Kind, name: &str, object: &Value, options: &DeleteOptions) -> Result<(), Status> {
    let conflict = |detail: String| Err(Status::conflict(&kind.group, &kind.kind, name, &detail));
    if let Some(uid) = &options.uid
        && uid != meta::uid(object)
    {
        return conflict(format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been deleted and \
             then recreated",
            meta::uid(object)
        ));
    }

    if let Some(version) = &options.resource_version
        && version != meta::resource_version(object)
    {
        return conflict(format!(
            "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record ({}). The object \
             might have been modified",
            meta::resource_version(object)
        ));
    }
    Ok(())
}

pub async fn delete_collection(state: &State, call: &mut Call) -> Result<Reply, Status> {
    let options = DeleteOptions::read(call)?;
    let Reply::List(list) = read::list(state, call).await? else {
        return Err(Status::internal_error("list returned an unexpected response type"));
    };
    let list = list.decrypt()?;

    let mut deleted = Vec::new();
    let kind = call.kind.clone();
    for item in &list.items {
        let object = item.decode();
        let name = meta::name(&object).to_string();
        call.info.namespace = meta::namespace(&object).to_string();
        match delete_one(state, call, &name, &options, DeleteAdmission::Full).await {
            Ok(Reply::Object { object, .. }) => deleted.push(object),
            Ok(_) => deleted.push(item.clone()),
            Err(status) if status.code() == 404 => {}
            Err(status) => return Err(status),
        }
    }

    let deleted =
        List { kind, items: deleted, revision: list.revision, continue_token: String::new(), remaining: None };
    Ok(Reply::List(deleted.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_extreme_grace_periods() {
        let kind = skiff_api::kinds::by_kind("", "v1", "Pod").unwrap();
        let now: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();

        for pod_grace in [0, 1, -1, i64::MAX, i64::MIN] {
            for requested_grace in [None, Some(0), Some(1), Some(-1), Some(i64::MAX), Some(i64::MIN)] {
                let mut pod = json!({"metadata": {"name": "p", "generation": 1}, "spec": {"nodeName": "n", "terminationGracePeriodSeconds": pod_grace}});
                let options = DeleteOptions { grace_seconds: requested_grace, ..Default::default() };
                // Delete it again with various grace periods.
                for again in [None, Some(0), Some(5), Some(i64::MAX)] {
                    if let Step::Mark(marked) = plan(&kind, &pod, &options, now) {
                        assert!(meta::deletion_timestamp(&marked).is_some(), "{pod_grace} {requested_grace:?}");
                        pod = marked;
                    }
                    let again = DeleteOptions { grace_seconds: again, ..Default::default() };
                    let _ = plan(&kind, &pod, &again, now);
                }
            }
        }

        // Extreme stored values are handled too.
        for (deleted_at, grace) in [
            ("9999-12-30T22:00:00Z", i64::MIN),
            ("-009999-01-02T01:59:59Z", i64::MAX),
            ("2026-01-01T00:00:00Z", i64::MAX),
        ] {
            let metadata = json!({"name": "p", "deletionTimestamp": deleted_at, "deletionGracePeriodSeconds": grace});
            let pod = json!({"metadata": metadata, "spec": {"nodeName": "n"}});
            let _ = plan(&kind, &pod, &DeleteOptions { grace_seconds: Some(3), ..Default::default() }, now);
        }
    }

    #[test]
    fn finalizers_turn_removal_into_marking() {
        let now: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        let check = |object: Value, options: DeleteOptions, expected: &str| {
            let kind = skiff_api::kinds::by_kind("", "v1", "ConfigMap").unwrap();
            let found = match plan(&kind, &object, &options, now) {
                Step::Stay => "stay".to_string(),
                Step::Remove(_) => "remove".to_string(),
                Step::Mark(new) => new["metadata"].to_string(),
            };
            assert_eq!(found, expected);
        };

        let foreground = DeleteOptions { propagation: Some("Foreground".into()), ..Default::default() };
        check(json!({"metadata": {"name": "a"}}), DeleteOptions::default(), "remove");

        let marked = r#"{"name":"a","finalizers":["foregroundDeletion"],"deletionTimestamp":"2026-01-02T03:04:05Z","deletionGracePeriodSeconds":0}"#;
        check(json!({"metadata": {"name": "a"}}), foreground.clone(), marked);
        check(json!({"metadata": skiff_json::from_str::<Value>(marked).unwrap()}), foreground, "stay");

        let generation = r#"{"name":"a","generation":3,"finalizers":["x/y"],"deletionTimestamp":"2026-01-02T03:04:05Z","deletionGracePeriodSeconds":0}"#;
        let with_finalizer = json!({"metadata": {"name": "a", "generation": 2, "finalizers": ["x/y"]}});
        check(with_finalizer, DeleteOptions::default(), generation);
    }
}
