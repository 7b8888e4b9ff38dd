//! The heads of columns, as kinds write them.

use serde::Serialize;

/// The head of a column. `priority` 0 is always shown, 1 only with `-o wide`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Column {
    pub name: String,
    /// `string`, `integer`, `boolean` or `date`.
    #[serde(rename = "type")]
    pub type_: String,
    /// `name` for the name's column, else empty.
    pub format: String,
    pub description: String,
    pub priority: i32,
}

/// One column as kinds write it: name, type, priority, description.
pub type Spec = (&'static str, &'static str, i32, &'static str);

pub const AGE: Spec = ("Age", "string", 0, "Time since the object was made");
pub(crate) const CONTAINERS: Spec = ("Containers", "string", 1, "Names of the containers in the template");
pub(crate) const IMAGES: Spec = ("Images", "string", 1, "Images of the containers in the template");
pub(crate) const SELECTOR: Spec = ("Selector", "string", 1, "Labels that select the pods");

/// The heads of columns.
pub fn heads(specs: &[Spec]) -> Vec<Column> {
    let head = |(name, type_, priority, description): &Spec| Column {
        name: (*name).into(),
        type_: (*type_).into(),
        format: String::new(),
        description: (*description).into(),
        priority: *priority,
    };
    specs.iter().map(head).collect()
}
