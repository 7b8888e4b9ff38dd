//! The handlers that a RuntimeClass can name: the API warns of others, and nodes refuse them.

/// All are the node's own runtime. It answers to the names of those that promise what it does, and never to one that promises more, as a virtual machine.
pub const HANDLERS: [&str; 3] = ["skiff", "runc", "crun"];
