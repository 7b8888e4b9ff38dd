//! A project's source, and the state that earlier deployments have left.

pub mod author;
pub mod record;
pub mod source;
pub mod survey;
pub mod variables;
