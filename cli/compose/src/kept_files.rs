//! Chooses the key under which nodes keep a service's files outside volumes. It changes when Docker would replace the
//! container: after an edit, and after `down`.

use crate::names::{HASH_ANNOTATION, hash};
use crate::output::{Context, Draft};
use skiff_compose_proto::annotations::KEEP_FILES;
use skiff_json::{Value, json};
use skiff_types::meta;

/// Puts the key on a complete pod, and on the Service that the files last as long as.
pub fn annotate(context: &Context<'_>, draft: &mut Draft) {
    let settings = context.settings;
    if context.is_transient(draft) {
        return;
    }
    let Some(nonce) = settings.nonce else { return draft.annotate(KEEP_FILES, "true") };

    let digest = settings_hash(draft);
    let template = context.deployed(draft).map(|(workload, _)| &workload["spec"]["template"]);
    let current = template.and_then(|pod| meta::annotation(pod, KEEP_FILES)).filter(|key| key.starts_with(&digest));
    let key = current.map_or_else(|| format!("{digest}-{nonce:x}"), str::to_owned);

    draft.annotate(KEEP_FILES, &key);
    for object in &mut draft.service.objects {
        if object["kind"] == "Service" && meta::name(object) == draft.service.name {
            meta::set_annotation(object, KEEP_FILES, &key);
        }
    }
}

/// Whether the service runs with exactly the settings of this complete pod.
pub fn is_deployed(context: &Context<'_>, draft: &Draft) -> bool {
    let key =
        context.deployed(draft).and_then(|(workload, _)| meta::annotation(&workload["spec"]["template"], KEEP_FILES));
    key.is_some_and(|key| key.starts_with(&settings_hash(draft)))
}

/// Covers the content of env files, but not that of mounted files, which Docker does not copy.
fn settings_hash(draft: &Draft) -> String {
    let mut metadata = draft.metadata.clone();
    metadata["annotations"][HASH_ANNOTATION] = Value::Null;

    let volumes = meta::list_at(&draft.pod, &["volumes"]);
    let is_env_file = |object: &&Value| {
        object["kind"] == "Secret" && !volumes.iter().any(|volume| volume["name"] == meta::name(object))
    };
    let env_files: Vec<_> = draft.service.objects.iter().filter(is_env_file).collect();
    hash(json!([metadata, draft.pod, env_files]).to_string())
}
