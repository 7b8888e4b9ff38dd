//! Alternative representations of objects: Table and PartialObjectMetadata.

use super::list::List;
use super::media::meta_version;
use crate::storage::encode::Stored;
use jiff::Timestamp;
use skiff_api::status::Status;
use skiff_api::{Kind, table};
use skiff_json::{Value, json};
use skiff_types::meta;

/// Which part of an object a row of a table carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Include {
    Metadata,
    Object,
    None,
}

impl Include {
    pub fn parse(text: &str) -> Result<Self, Status> {
        match text {
            "" | "Metadata" => Ok(Include::Metadata),
            "Object" => Ok(Include::Object),
            "None" => Ok(Include::None),
            other => Err(Status::bad_request(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: must be 'Metadata', 'Object', \
                 'None', or empty"
            ))),
        }
    }
}

pub fn list_metadata(list: &List) -> Value {
    let mut metadata = json!({"resourceVersion": list.revision.to_string()});
    if !list.continue_token.is_empty() {
        metadata["continue"] = json!(list.continue_token);
    }
    if let Some(remaining) = list.remaining {
        metadata["remainingItemCount"] = json!(remaining);
    }
    metadata
}

/// An object with nothing but its metadata.
pub fn partial(object: &Stored, beta: bool) -> Value {
    let metadata = object.decode()["metadata"].take();
    json!({"kind": "PartialObjectMetadata", "apiVersion": meta_version(beta), "metadata": metadata})
}

/// An object as a row of a table.
pub fn row(kind: &Kind, object: &Stored, include: Include, beta: bool) -> Value {
    let decoded = object.decode();
    let mut row = json!({"cells": table::row(kind, &decoded, Timestamp::now())});
    if let Some(conditions) = table::row_conditions(kind, &decoded) {
        row["conditions"] = conditions;
    }

    row["object"] = match include {
        Include::Metadata => partial(object, beta),
        Include::Object => decoded,
        Include::None => Value::Null,
    };

    row
}

pub fn table_of(kind: &Kind, rows: Vec<Value>, metadata: Value, beta: bool, has_columns: bool) -> Value {
    let columns =
        if has_columns { skiff_json::to_value(table::columns(kind)).unwrap_or_default() } else { Value::Null };
    json!({
        "kind": "Table",
        "apiVersion": meta_version(beta),
        "metadata": metadata,
        "columnDefinitions": columns,
        "rows": rows,
    })
}

pub fn scale_table(scale: &Value, beta: bool, include: Include) -> Value {
    let column = |name: &str, kind: &str, description: &str| json!({"name": name, "type": kind, "format": "", "description": description, "priority": 0});
    let metadata = scale.get("metadata").cloned().unwrap_or_default();
    let created_at = meta::creation_timestamp(scale);
    let age = created_at.map_or("<unknown>".into(), |created_at| {
        table::human_duration(Timestamp::now().as_second() - created_at.as_second())
    });
    let object = match include {
        Include::Metadata => {
            json!({"kind": "PartialObjectMetadata", "apiVersion": meta_version(beta), "metadata": metadata})
        }
        Include::Object => scale.clone(),
        Include::None => Value::Null,
    };

    json!({
        "kind": "Table",
        "apiVersion": meta_version(beta),
        "metadata": {"resourceVersion": meta::resource_version(scale)},
        "columnDefinitions": [
            column("Name", "string", "Name of the object that is scaled."),
            column("Desired", "integer", "Desired number of replicas."),
            column("Available", "integer", "Current number of replicas."),
            column("Age", "string", "Time since the object was created."),
        ],
        "rows": [{
            "cells": [
                meta::name(scale),
                meta::i64_at(scale, &["spec", "replicas"]).unwrap_or(0),
                meta::i64_at(scale, &["status", "replicas"]).unwrap_or(0),
                age,
            ],
            "object": object,
        }],
    })
}
