//! Admission webhooks. Mutating webhooks are called in sequence, each on the previous one's result. Validating webhooks
//! are called in parallel on the final object.
//!
//! ```text
//!   matching         rules, selectors and match conditions
//!   invoke           one webhook call and its failure policy
//!   mutate, validate the two phases
//!   streams          exec, attach and port-forward options as an object
//! ```
//!
//! AdmissionReview requests and responses are built and parsed in `skiff_api::admission`.

mod invoke;
mod matching;
mod mutate;
mod streams;
mod validate;

pub use mutate::mutate;
pub use streams::{options, set_options};
pub use validate::validate;
