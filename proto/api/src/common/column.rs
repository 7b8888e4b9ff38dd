//! Column definitions for `kubectl get` tables.

use serde::Serialize;

/// A column definition. `priority` 0 is always shown, and 1 only with `-o wide`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Column {
    pub name: String,
    /// `string`, `integer`, `boolean` or `date`.
    #[serde(rename = "type")]
    pub type_: String,
    /// `name` for the name column, otherwise empty.
    pub format: String,
    pub description: String,
    pub priority: i32,
}

/// A compact column definition: name, type, priority, description.
pub type Spec = (&'static str, &'static str, i32, &'static str);

pub const AGE: Spec = ("Age", "string", 0, "Time since the object was created");
pub(crate) const CONTAINERS: Spec = ("Containers", "string", 1, "Names of the containers in the template");
pub(crate) const IMAGES: Spec = ("Images", "string", 1, "Images of the containers in the template");
pub(crate) const SELECTOR: Spec = ("Selector", "string", 1, "Labels that select the pods");

/// Builds columns from compact definitions.
pub fn columns_from_specs(specs: &[Spec]) -> Vec<Column> {
    let to_column = |(name, type_, priority, description): &Spec| Column {
        name: (*name).into(),
        type_: (*type_).into(),
        format: String::new(),
        description: (*description).into(),
        priority: *priority,
    };
    specs.iter().map(to_column).collect()
}
