//! The route for the cluster-wide settings.

use crate::Route;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub static GET: Route<(), Settings> = Route::get("/skiff/admin/settings").lenient();

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The cluster's values, by the name of the flag.
    pub settings: BTreeMap<String, Vec<String>>,
    /// Where the responding server differs from them.
    pub problems: Vec<String>,
}
