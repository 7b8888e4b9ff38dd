//! Generated gRPC types for the device plugin API (`plugin.proto`).
#![allow(clippy::all, clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "generated")]

tonic::include_proto!("v1beta1");

/// Generated gRPC types for the DRA API (`dra.proto`).
pub mod dra {
    tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
}
