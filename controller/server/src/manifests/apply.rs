//! Applies one document of a manifest, and formats its errors without the content of Secrets.

use skiff_api::Kind;
use skiff_api::manifest::{Document, field_errors};
use skiff_api::status::Status;
use skiff_apiserver::{ApiServer, Client, PatchType, UserInfo};
use skiff_reconcile::deploy::edits;
use skiff_types::meta;

/// All servers share the field manager, so that a field removed from a file is removed whichever server applies it.
const FIELD_MANAGER: &str = "skiff-manifests";

/// Why a document was not applied.
pub struct Failure {
    /// Starts with `file:line`.
    pub message: String,
    /// The cause often disappears within seconds, like a CRD that is not established yet.
    pub is_transient: bool,
}

/// The group, kind, namespace and name of a document's object.
pub fn identity(document: &Document) -> [String; 4] {
    let object = &document.value;
    let group = meta::api_version(object).split_once('/').map_or("", |(group, _)| group);
    [group, meta::kind(object), namespace(document), meta::name(object)].map(String::from)
}

fn namespace(document: &Document) -> &str {
    Some(meta::namespace(&document.value)).filter(|name| !name.is_empty()).unwrap_or("default")
}

/// Builds a failure that concerns a field of the document.
pub fn failure(document: &Document, field: &str, problem: &str, is_transient: bool) -> Failure {
    let object = format!("{} {}", meta::kind(&document.value), meta::name(&document.value));
    let object = if object == " " { "document" } else { object.trim() };
    Failure { message: format!("{}: {object}: {problem}", document.location(field)), is_transient }
}

pub async fn apply(api: &ApiServer, document: &Document) -> Result<(), Failure> {
    let object = &document.value;
    if [meta::api_version(object), meta::kind(object), meta::name(object)].contains(&"") {
        return Err(failure(document, "", "apiVersion, kind and metadata.name must be set, as strings", false));
    }
    let Some(kind) = api.kinds().now().of_object(object) else {
        let problem = format!("{} has no such kind; check the spelling, or add its CRD", meta::api_version(object));
        return Err(failure(document, "kind", &problem, true));
    };
    let client = api.client(UserInfo::apiserver()).with_manager(FIELD_MANAGER);
    let applied = write(&client, &kind, document).await;

    // Other failures are the document's, and their messages can quote a Secret.
    if applied.as_ref().err().is_none_or(|status| matches!(status.code, 503 | 504 | 507)) {
        skiff_manager::report_write(&document.location(""), applied.as_ref().err());
    }
    applied.map_err(|status| rejection(document, &status))
}

async fn write(client: &Client, kind: &Kind, document: &Document) -> Result<(), Status> {
    let object = edits::normalize(document.value.clone());
    let namespace = namespace(document);
    let name = meta::name(&object);

    if edits::needs_live_object(&object)
        && let Some(live) = client.find(kind, namespace, name).await?
        && let Some(adopted) = edits::adopt(&object, &live, FIELD_MANAGER)
    {
        client.patch(kind, namespace, name, "", PatchType::Merge, &edits::owners_patch(&adopted)).await?;
    }
    client.patch(kind, namespace, name, "", PatchType::Apply { force: true }, &object).await.map(drop)
}

fn rejection(document: &Document, status: &Status) -> Failure {
    let errors = field_errors(&status.to_value());
    let field = errors.first().map_or("", |(field, _)| field);
    let is_transient = field.is_empty() && !matches!(status.code(), 400 | 422);
    // Validation, policies and webhooks can all quote values, and more users can read events than Secrets.
    let problem = if meta::kind(&document.value) == "Secret" && status.reason != "NotFound" {
        format!("rejected with status {}; `skiff apply --dry-run server` shows why", status.code())
    } else {
        errors.iter().map(|(_, message)| message.as_str()).collect::<Vec<_>>().join("; ")
    };
    failure(document, field, &problem, is_transient)
}
