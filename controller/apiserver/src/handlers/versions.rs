//! Validates resourceVersion options of reads and watches, and waits for a revision.

use crate::components::call::Call;
use crate::handlers::state::State;
use crate::storage::errors::{store_status, too_large_version};
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_store::Revision;

/// The `resourceVersion` of a request: a number, or nothing.
pub fn parse_version(text: &str) -> Result<Option<Revision>, Status> {
    match text {
        "" => Ok(None),
        text => text.parse().map(Some).map_err(|_| {
            let error = FieldError::invalid(
                "resourceVersion",
                text,
                format!("strconv.ParseUint: parsing {text:?}: invalid syntax"),
            );
            Status::bad_request(format!("invalid resource version {text:?}: {error}"))
        }),
    }
}

/// Waits up to three seconds for a revision, as upstream does.
pub async fn wait_for_revision(state: &State, version: Revision) -> Result<(), Status> {
    if state.store.revision() >= version {
        return Ok(());
    }
    let outcome = tokio::time::timeout(std::time::Duration::from_secs(3), state.store.store().wait_for(version)).await;
    match outcome {
        Ok(result) => result.map_err(store_status),
        Err(_) => Err(too_large_version(version, state.store.revision())),
    }
}

/// Validates list options.
pub fn check_options(call: &Call, is_watch: bool) -> Result<(), Status> {
    let query = &call.query;
    let version_match = query.text("resourceVersionMatch");
    let version = query.text("resourceVersion");
    let send_initial_events = query.get("sendInitialEvents");

    let mut errors = Vec::new();
    let field = "resourceVersionMatch";
    if is_watch {
        if send_initial_events.is_some() {
            if version_match != "NotOlderThan" {
                errors.push(FieldError::forbidden(
                    field,
                    "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
                ));
            }
            if !version_match.is_empty() && version_match != "NotOlderThan" {
                errors.push(FieldError::not_supported(field, version_match, &["NotOlderThan"]));
            }
        } else if !version_match.is_empty() {
            errors.push(FieldError::forbidden(
                field,
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
            ));
        }
    } else {
        if !version_match.is_empty() {
            if version.is_empty() {
                errors.push(FieldError::forbidden(
                    field,
                    "resourceVersionMatch is forbidden unless resourceVersion is provided",
                ));
            }
            if query.has("continue") {
                errors.push(FieldError::forbidden(field, "cannot be combined with continue"));
            }
            if version_match != "Exact" && version_match != "NotOlderThan" {
                errors.push(FieldError::not_supported(field, version_match, &["Exact", "NotOlderThan", ""]));
            }
            if version_match == "Exact" && version == "0" {
                let detail = "an exact match needs a resourceVersion other than \"0\"";
                errors.push(FieldError::forbidden(field, detail));
            }
        }
        if send_initial_events.is_some() {
            errors.push(FieldError::forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"));
        }
    }

    if !errors.is_empty() {
        return Err(Status::invalid("meta.k8s.io", "ListOptions", "", &errors));
    }

    Ok(())
}
