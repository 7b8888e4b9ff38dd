//! Feature negotiation for the fleet protocol (the gRPC service for node agents). An agent lists its own in `Register`,
//! and the server uses no others.
//!
//! A new field needs a capability if an agent that ignored it would do harm. COMPAT(0.1): those agents list none.

/// The agent reassembles `Objects` messages that have `more` set. An agent without it would treat the first chunk of a
/// snapshot as complete and stop every pod that is not in it.
pub const CHUNKED_OBJECTS: &str = "chunked-objects";

/// The capabilities of this version's agent.
pub fn of_agent() -> Vec<String> {
    vec![CHUNKED_OBJECTS.into()]
}
