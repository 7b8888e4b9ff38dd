//! Audit logging according to the cluster's audit policy. Without a policy it is disabled and costs nothing.
//!
//! ```text
//!   options   policy file and backends
//!   policy    the audit level of a request (a pure function)
//!   capture   the parts of the request body that the audit needs
//!   record    one request's event, emitted at each stage ─► sink ─► queue ─► log      a rotated file
//!   event     the audit.k8s.io/v1 Event                          └─► queue ─► webhook  batched
//! ```
//!
//! Requests never write directly. They add a line to a bounded queue, and wait only briefly for capacity.

mod capture;
mod event;
mod log;
mod options;
mod policy;
mod queue;
mod record;
mod sink;
mod webhook;

pub use capture::CapturedBody;
pub use options::{AuditOptions, Rotation};
pub use record::{AuditRecord, Origin};
pub use sink::Audit;
