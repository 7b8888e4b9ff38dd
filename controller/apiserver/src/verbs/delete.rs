//! `delete` and `deletecollection`: at once, after a grace period, or when the last finalizer is gone.

use crate::admission::{Admission, Operation};
use crate::allocation;
use crate::answer::{Answer, List};
use crate::call::Call;
use crate::state::State;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Fresh;
use crate::verbs::commit::{Committed, Write, commit};
use crate::verbs::deletion::DeleteOptions;
use crate::verbs::read;
use bytes::Bytes;
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_api::kinds::Deletion;
use skiff_api::status::Status;
use skiff_api::{Kind, meta, strategy};

const ATTEMPTS_MAX: usize = 16;

/// Whether an object that is being deleted has nothing left to wait for.
pub fn is_finished(kind: &Kind, object: &Value) -> bool {
    meta::is_being_deleted(object)
        && meta::finalizers(object).is_empty()
        && meta::i64_at(object, &["metadata", "deletionGracePeriodSeconds"]).unwrap_or(0) == 0
        && (kind.rules.deletion() != Deletion::Emptied || meta::list_at(object, &["spec", "finalizers"]).is_empty())
}

/// What to do with an object that someone wants deleted.
#[derive(Debug)]
enum Step {
    /// It stays as it is: it is being deleted already.
    Stay,
    /// Keep it, marked; its finalizers or its agent end it.
    Mark(Value),
    /// The object as its deletion leaves it, for the answer.
    Remove(Value),
}

/// Decides, as a function of the object and the clock.
fn plan(kind: &Kind, object: &Value, options: &DeleteOptions, now: Timestamp) -> Step {
    let mut new = object.clone();
    let orphans = kind.rules.orphans() && !meta::is_being_deleted(object);
    let finalizers = options.finalizers(meta::finalizers(object), orphans);
    match finalizers.is_empty() {
        true => meta::unset(&mut new, "finalizers"),
        false => meta::set(&mut new, "finalizers", json!(finalizers)),
    }
    if kind.rules.deletion() == Deletion::Emptied {
        return plan_emptied(kind, object, new, now);
    }
    let marked = meta::is_being_deleted(object);
    let old_grace = meta::i64_at(object, &["metadata", "deletionGracePeriodSeconds"]);
    let mut grace = strategy::grace_period(kind, object, options.grace_seconds);
    if let (true, Some(old)) = (marked, old_grace) {
        // A deletion under way can only be hastened.
        grace = if options.grace_seconds.is_some() { grace.min(old) } else { old };
    }
    let until = |grace: i64| match meta::deletion_timestamp(object).zip(old_grace) {
        Some((at, old)) => meta::seconds_after(meta::seconds_after(at, old.saturating_neg()), grace),
        None => meta::seconds_after(now, grace),
    };
    let free = finalizers.is_empty() || skiff_api::bug!("finalizers_ignored");
    if grace == 0 && free && (marked || kind.rules.deletion() != Deletion::Graceful) {
        let mut last = object.clone();
        if old_grace.is_some_and(|old| old > 0) {
            meta::set(&mut last, "deletionTimestamp", meta::format_time(until(0)));
            meta::set(&mut last, "deletionGracePeriodSeconds", 0);
        }
        return Step::Remove(last);
    }
    if marked && old_grace.unwrap_or(0) == grace {
        return if new == *object { Step::Stay } else { Step::Mark(new) };
    }
    meta::set(&mut new, "deletionTimestamp", meta::format_time(until(grace)));
    meta::set(&mut new, "deletionGracePeriodSeconds", grace);
    if meta::generation(object) > 0 {
        meta::set(&mut new, "generation", meta::generation(object) + 1);
    }
    Step::Mark(new)
}

/// What has content (a namespace, the definition of a kind) goes when that is gone: its finalizers say so.
fn plan_emptied(kind: &Kind, object: &Value, mut new: Value, now: Timestamp) -> Step {
    if !meta::is_being_deleted(object) {
        meta::set(&mut new, "deletionTimestamp", meta::format_time(now));
        kind.rules.begin_end(&mut new, now);
        return Step::Mark(new);
    }
    if meta::list_at(object, &["spec", "finalizers"]).is_empty() && meta::finalizers(object).is_empty() {
        return Step::Remove(object.clone());
    }
    if new == *object { Step::Stay } else { Step::Mark(new) }
}

/// Who still has to agree to a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// The rules of the cluster, and the webhooks.
    Wanted,
    /// The rules of the cluster: the webhooks were asked about it as something else.
    OfRules,
    /// Nobody.
    Given,
}

pub async fn delete(state: &State, call: &mut Call) -> Result<Answer, Status> {
    let options = DeleteOptions::read(call)?;
    let name = call.name().to_string();
    if let Some(text) = call.kind.clone().rules.told_of_orphans().filter(|_| !options.says_of_dependents()) {
        call.warn(text);
    }
    delete_one(state, call, &name, &options, Consent::Wanted).await
}

/// Deletes one object of the call's kind and namespace.
pub async fn delete_one(
    state: &State,
    call: &mut Call,
    name: &str,
    options: &DeleteOptions,
    mut consent: Consent,
) -> Result<Answer, Status> {
    let kind = call.kind.clone();
    let namespace = call.key_namespace().to_string();
    let key = keys::object(&kind, &namespace, name);
    let mut options = options.clone();
    let mut marked = None;
    for _ in 0..ATTEMPTS_MAX {
        let found = state.must_read(&kind, &namespace, name, Fresh::Linearizable).await;
        let found = found.map(|current| (current.decode(), current));
        let found = found.and_then(|(object, current)| {
            check_preconditions(&kind, name, &object, &options).map(|()| (object, current))
        });
        let (object, current) = match (found, &marked) {
            // Its node heard of the mark and was faster: it is gone, as was asked, or another has its name already.
            (Err(status), Some(last)) if matches!(status.code(), 404 | 409) => {
                return Ok(Answer::ok(&kind, Stored::clone(last)));
            }
            (found, _) => found?,
        };
        admit(state, call, &object, consent).await?;
        // It stays in the version in which it is stored: a deletion needs nobody who converts.
        let encode = |object: &Value| Stored::encode(object, &kind.kind, meta::api_version(object));
        let step = plan(&kind, &object, &options, state.now());
        let mut write = Write { key: key.clone(), expected: current.revision, fence: call.fence, ..Default::default() };
        let removed = matches!(step, Step::Remove(_));
        let bytes = match step {
            Step::Stay => return Ok(Answer::ok(&kind, current)),
            Step::Mark(new) => {
                let bytes = encode(&new);
                write.value = Some(bytes.clone());
                bytes
            }
            Step::Remove(last) => {
                write.claims = allocation::release(&kind, &object);
                encode(&last)
            }
        };
        match carry_out(state, write, bytes, options.dry_run).await? {
            Committed::Done(_) if removed && !kind.rules.is_returned_by_deletion() => {
                let status = Status::deleted(&kind.group, &kind.plural, name, meta::uid(&object));
                return Ok(Answer::success(status));
            }
            // A pod that ends at once is marked first, so that watchers see it go; now it goes.
            // The version that was asked for was the one that was marked.
            Committed::Done(stored) if !removed && is_finished(&kind, &stored.decode()) && !options.dry_run => {
                options.uid = Some(meta::uid(&object).to_owned());
                options.resource_version = None;
                consent = if consent == Consent::Wanted { Consent::OfRules } else { consent };
                marked = Some(stored);
            }
            Committed::Done(stored) => return Ok(Answer::ok(&kind, stored)),
            Committed::Raced => {}
        }
    }
    Err(Status::conflict(&kind.group, &kind.plural, name, Status::MODIFIED))
}

/// Marks an object or takes it away; `bytes`: what it is then, or was last.
async fn carry_out(state: &State, write: Write, bytes: Bytes, dry_run: bool) -> Result<Committed, Status> {
    if dry_run {
        return Ok(Committed::Done(Stored { bytes, revision: write.expected }));
    }
    let removes = write.value.is_none();
    Ok(match commit(state, write).await? {
        Committed::Done(gone) if removes => Committed::Done(Stored { bytes, revision: gone.revision }),
        committed => committed,
    })
}

/// Whether the object may be deleted.
async fn admit(state: &State, call: &mut Call, object: &Value, consent: Consent) -> Result<(), Status> {
    let mut admission = Admission { chain: &state.admission, call, operation: Operation::Delete, old: Some(object) };
    if consent != Consent::Given {
        admission.validate(&Value::Null).await?;
    }
    if consent == Consent::Wanted { admission.review(&mut Value::Null).await } else { Ok(()) }
}

fn check_preconditions(kind: &Kind, name: &str, object: &Value, options: &DeleteOptions) -> Result<(), Status> {
    let refuse = |detail: String| Err(Status::conflict(&kind.group, &kind.kind, name, &detail));
    if let Some(uid) = &options.uid
        && uid != meta::uid(object)
    {
        return refuse(format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been deleted and \
             then recreated",
            meta::uid(object)
        ));
    }
    if let Some(version) = &options.resource_version
        && version != meta::resource_version(object)
    {
        return refuse(format!(
            "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record ({}). The object \
             might have been modified",
            meta::resource_version(object)
        ));
    }
    Ok(())
}

pub async fn delete_collection(state: &State, call: &mut Call) -> Result<Answer, Status> {
    let options = DeleteOptions::read(call)?;
    let Answer::List(list) = read::list(state, call).await? else {
        return Err(Status::internal_error("a list did not answer with a list"));
    };
    let list = list.open()?;
    let mut gone = Vec::new();
    let prefix_kind = call.kind.clone();
    for item in &list.items {
        let object = item.decode();
        let name = meta::name(&object).to_string();
        call.info.namespace = meta::namespace(&object).to_string();
        match delete_one(state, call, &name, &options, Consent::Wanted).await {
            Ok(Answer::Object { object, .. }) => gone.push(object),
            Ok(_) => gone.push(item.clone()),
            Err(status) if status.code() == 404 => {}
            Err(status) => return Err(status),
        }
    }
    let gone = List {
        kind: prefix_kind,
        items: gone,
        revision: list.revision,
        continue_token: String::new(),
        remaining: None,
    };
    Ok(Answer::List(gone.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_period_can_be_planned() {
        let kind = skiff_api::kinds::by_kind("", "v1", "Pod").unwrap();
        let now: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        for own in [0, 1, -1, i64::MAX, i64::MIN] {
            for asked in [None, Some(0), Some(1), Some(-1), Some(i64::MAX), Some(i64::MIN)] {
                let mut pod = json!({"metadata": {"name": "p", "generation": 1}, "spec": {"nodeName": "n", "terminationGracePeriodSeconds": own}});
                let options = DeleteOptions { grace_seconds: asked, ..Default::default() };
                // Deleted, and deleted again in every way.
                for again in [None, Some(0), Some(5), Some(i64::MAX)] {
                    if let Step::Mark(marked) = plan(&kind, &pod, &options, now) {
                        assert!(meta::deletion_timestamp(&marked).is_some(), "{own} {asked:?}");
                        pod = marked;
                    }
                    let again = DeleteOptions { grace_seconds: again, ..Default::default() };
                    let _ = plan(&kind, &pod, &again, now);
                }
            }
        }
        // What others stored does not matter either.
        for (at, grace) in [
            ("9999-12-30T22:00:00Z", i64::MIN),
            ("-009999-01-02T01:59:59Z", i64::MAX),
            ("2026-01-01T00:00:00Z", i64::MAX),
        ] {
            let metadata = json!({"name": "p", "deletionTimestamp": at, "deletionGracePeriodSeconds": grace});
            let pod = json!({"metadata": metadata, "spec": {"nodeName": "n"}});
            let _ = plan(&kind, &pod, &DeleteOptions { grace_seconds: Some(3), ..Default::default() }, now);
        }
    }

    #[test]
    fn a_deletion_is_planned() {
        let now: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        let check = |object: Value, options: DeleteOptions, expect: &str| {
            let kind = skiff_api::kinds::by_kind("", "v1", "ConfigMap").unwrap();
            let found = match plan(&kind, &object, &options, now) {
                Step::Stay => "stay".to_string(),
                Step::Remove(_) => "remove".to_string(),
                Step::Mark(new) => new["metadata"].to_string(),
            };
            assert_eq!(found, expect);
        };
        let foreground = DeleteOptions { propagation: Some("Foreground".into()), ..Default::default() };
        check(json!({"metadata": {"name": "a"}}), DeleteOptions::default(), "remove");
        let marked = r#"{"name":"a","finalizers":["foregroundDeletion"],"deletionTimestamp":"2026-01-02T03:04:05Z","deletionGracePeriodSeconds":0}"#;
        check(json!({"metadata": {"name": "a"}}), foreground.clone(), marked);
        check(json!({"metadata": serde_json::from_str::<Value>(marked).unwrap()}), foreground, "stay");
        let generation = r#"{"name":"a","generation":3,"finalizers":["x/y"],"deletionTimestamp":"2026-01-02T03:04:05Z","deletionGracePeriodSeconds":0}"#;
        let with_finalizer = json!({"metadata": {"name": "a", "generation": 2, "finalizers": ["x/y"]}});
        check(with_finalizer, DeleteOptions::default(), generation);
    }
}
