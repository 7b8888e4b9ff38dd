//! The annotations of an EndpointSlice that tell the proxy about lost pods and their replacements.

/// The comma-separated addresses of the slice's endpoints whose nodes have probably failed. Such an endpoint is still
/// ready if its Service has no other.
pub const LOST: &str = "skiff.dev/lost-endpoints";

/// Present while a Service has lost its last pod and a replacement is on its way. The value is the time of the loss.
pub const REPLACING_SINCE: &str = "skiff.dev/replacing-since";
