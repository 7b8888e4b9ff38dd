//! Maps store errors to API Status errors.

use super::objects::Error as ObjectsError;
use skiff_api::status::Status;
use skiff_store::Error as StoreError;

/// The Status for a store error.
pub fn store_status(error: impl Into<ObjectsError>) -> Status {
    let error = match error.into() {
        ObjectsError::Store(error) => error,
        sealed => return Status::internal_error(sealed),
    };
    match &error {
        StoreError::Compacted { .. } => Status::expired("The provided resource version is too old."),
        StoreError::Future { requested, current } => too_large_version(*requested, *current),
        StoreError::TooLarge { .. } => Status::too_large(&error.to_string()),
        StoreError::Fenced { .. } => Status::failure(409, "Conflict", error.to_string()),
        StoreError::NoLeader | StoreError::Stopped | StoreError::Failed(_) => {
            Status::service_unavailable(error.to_string())
        }
        StoreError::Unknown(_) => Status::timeout(&error.to_string(), 1),
        StoreError::NoSpace => Status::failure(507, "InsufficientStorage", error.to_string()),
        _ => Status::internal_error(error),
    }
}

/// A version that has not been reached yet: the client may try again.
pub fn too_large_version(requested: u64, current: u64) -> Status {
    let mut status = Status::timeout(&format!("Too large resource version: {requested}, current: {current}"), 1);
    if let Some(details) = &mut status.details {
        let cause = skiff_json::json!({"reason": "ResourceVersionTooLarge", "message": "Too large resource version"});
        details.causes.push(cause);
    }
    status
}
