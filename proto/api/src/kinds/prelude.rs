//! Common imports for the files that define kinds.

pub(super) use super::builder::{PROXY, RW};
pub(super) use crate::admission::quota;
pub(super) use crate::common::cells::{
    NONE, UNSET, age, containers, entries, first_three, human_duration, int_or_string, joined, labels, number,
    selector, since, template_containers, text, text_or,
};
pub(super) use crate::common::field_paths;
pub(super) use crate::common::metadata::NameRule;
pub(super) use crate::common::{check, metadata, no_effect, warnings};
pub(super) use crate::field_error::FieldError;
pub(super) use crate::registry::Kind;
pub(super) use crate::registry::{Deletion, Generation, KindFacts, NoRules, Rules};
pub(super) use crate::table::{AGE, CONTAINERS, Column, IMAGES, SELECTOR, columns_from_specs};
pub(super) use crate::{defaults, strategy, validate};
pub(super) use jiff::Timestamp;
pub(super) use skiff_json::{Map, Value, json};
pub(super) use skiff_objects::quota::Usage;
pub(super) use skiff_types::meta;
