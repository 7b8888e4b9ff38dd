//! Capabilities of the fleet protocol. An agent lists its own in `Register`, and the server uses no others.
//!
//! A new field needs a capability when an agent that ignores it would do harm. Agents before 0.2.0 list none.

/// The agent reassembles `Objects` messages that have `more` set. An agent without it would take the first chunk of a snapshot for the whole and stop
/// every pod that the chunk does not name.
pub const CHUNKED_OBJECTS: &str = "chunked-objects";

/// The capabilities of this version's agent.
pub fn of_agent() -> Vec<String> {
    vec![CHUNKED_OBJECTS.into()]
}
