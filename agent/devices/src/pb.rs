//! The messages and calls of `plugin.proto`, as they are generated from it.
#![allow(clippy::all, clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "generated")]

tonic::include_proto!("v1beta1");

/// Those of `dra.proto`.
pub mod dra {
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
}
