//! Admission logic: LimitRanges, ResourceQuotas, Pod Security, webhooks and admission policies.
//!
//! Everything here is a pure function. The API server loads the configuration, records usage and calls webhooks.

pub mod conditions;
pub mod deployer;
pub mod deployer_fields;
pub mod limits;
pub mod matching;
pub mod mutating;
pub mod pod_security;
pub mod policies;
pub mod quota;
pub mod review;
pub mod typing;
pub mod validating;
pub mod webhook;
