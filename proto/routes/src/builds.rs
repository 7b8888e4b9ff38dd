//! The route for builds in the cluster. `skiff_context` has the messages of its two streams.

use crate::{Right, Route, Stream};

/// Builds an image in a pod of the namespace. It needs `create` for that pod, and for each of the image's names.
pub static BUILD: Route<Stream, Stream, String> = Route::upload("/skiff/builds/{namespace}").needs(Right::PerQuery);

/// The image of a build's pod. Each node provides it, and its container only waits.
pub const IDLE_IMAGE: &str = "skiff.local/skiff-build:1";
