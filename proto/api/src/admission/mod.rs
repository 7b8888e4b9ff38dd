//! What a namespace's owners allow in it: limits of single objects, quotas of all together, security levels of pods.
//! And which writes webhooks and policies are for, how a webhook is asked, and what policies say.
//!
//! Everything here judges values. Who reads the limits and writes down what is used, and who calls, is the server's business.

pub mod conditions;
pub mod limits;
pub mod matching;
pub mod mutating;
pub mod pod_security;
pub mod policies;
pub mod quota;
pub mod request;
pub mod review;
pub mod typing;
pub mod validating;
pub mod webhook;
