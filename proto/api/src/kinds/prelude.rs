//! What the file of nearly every kind needs, so that each begins with its rules.

pub(super) use super::Kind;
pub(super) use super::names::{PROXY, RW};
pub(super) use super::rules::{Deletion, Facts, Generation, NameRule, NoRules, Rules};
pub(super) use crate::admission::quota::{self, Usage};
pub(super) use crate::meta;
pub(super) use crate::selector::places;
pub(super) use crate::table::cells::{
    NONE, UNSET, age, containers, entries, first_three, human_duration, int_or_string, joined, labels, number,
    selector, since, template_containers, text, text_or,
};
pub(super) use crate::table::{AGE, CONTAINERS, Column, IMAGES, SELECTOR, heads};
pub(super) use crate::validate::FieldError;
pub(super) use crate::{defaults, strategy, validate, warnings};
pub(super) use jiff::Timestamp;
pub(super) use serde_json::{Map, Value, json};
