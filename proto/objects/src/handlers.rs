//! The supported RuntimeClass handlers. The API warns about others, and nodes reject them.

/// All are aliases of the built-in runtime. Handlers that imply stronger isolation, such as a VM, are deliberately
/// excluded.
pub const HANDLERS: [&str; 3] = ["skiff", "runc", "crun"];
