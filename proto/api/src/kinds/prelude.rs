//! Common imports for the files that define kinds.

pub(super) use super::Kind;
pub(super) use super::builder::{PROXY, RW};
pub(super) use super::rules::{Deletion, Generation, KindFacts, NameRule, NoRules, Rules};
pub(super) use crate::admission::quota::{self, Usage};
pub(super) use crate::selector::field_paths;
pub(super) use crate::table::cells::{
    NONE, UNSET, age, containers, entries, first_three, human_duration, int_or_string, joined, labels, number,
    selector, since, template_containers, text, text_or,
};
pub(super) use crate::table::{AGE, CONTAINERS, Column, IMAGES, SELECTOR, columns_from_specs};
pub(super) use crate::validate::FieldError;
pub(super) use crate::{defaults, strategy, validate, warnings};
pub(super) use jiff::Timestamp;
pub(super) use skiff_json::{Map, Value, json};
pub(super) use skiff_types::meta;
