//! Boat: an example kind that shows how to define one.

use jiff::Timestamp;
use skiff_api::common::cells;
use skiff_api::field_error::FieldError;
use skiff_api::registry::{Generation, Kind, Rules};
use skiff_api::schema::NotStructural;
use skiff_api::table::{self, AGE, Column};
use skiff_json::{Map, Value, json};
use skiff_types::meta;

pub fn kind() -> Result<Kind, NotStructural> {
    let schema: Value = skiff_json::from_str(include_str!("boat.json")).unwrap_or_default();
    let kind = Kind::new("boats.example.com", "v1", "Boat").short("bt").categories("all").status();
    Ok(kind.with_openapi(&schema)?.with_rules(Boat))
}

struct Boat;

impl Rules for Boat {
    fn defaults(&self, object: &mut Map) {
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            spec.entry("crew").or_insert_with(|| json!([{"name": "cat"}]));
        }
    }

    fn generation(&self) -> Generation {
        Generation::Intent
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        let meters = meta::i64_at(object, &["spec", "meters"]).unwrap_or(0);
        if meters < 1 {
            errors.push(FieldError::invalid("spec.meters", meters, "must be greater than 0"));
        }
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["spec.sail"])
    }

    fn columns(&self) -> Vec<Column> {
        table::columns_from_specs(&[("Sail", "string", 0, "The sail it carries"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![cells::text(object, &["spec", "sail"]), cells::age(object, now)]
    }
}
