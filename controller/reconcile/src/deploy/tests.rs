//! Table tests of the decisions about deploys.
