//! The routes of `skiff ca`.

use crate::Route;
use serde::{Deserialize, Serialize};

pub static STATUS: Route<(), Rotation> = Route::get("/skiff/admin/ca");
/// Advances to a step. Repeating the current one changes nothing.
pub static ROTATE: Route<Step, Rotation> = Route::post("/skiff/admin/ca/rotate");

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// `None` if no rotation has started.
    pub step: Option<Step>,
    /// Short hashes of the CA certificates.
    pub old: String,
    pub new: String,
    /// The participants that have not completed the step.
    pub waiting: Vec<String>,
    /// The CAs that are trusted at this step as PEM, with the issuer first.
    pub bundle: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// Both CAs are trusted, and the old one issues.
    Trust,
    /// Both CAs are trusted, and the new one issues.
    Issue,
    /// Only the new CA is trusted.
    Finish,
    /// A value of a newer release.
    #[serde(other)]
    Unknown,
}

impl Step {
    pub fn as_str(self) -> &'static str {
        match self {
            Step::Trust => "trust",
            Step::Issue => "issue",
            Step::Finish => "finish",
            Step::Unknown => "unknown",
        }
    }
}
