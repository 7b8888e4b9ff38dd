//! The Container Storage Interface (CSI) protocol, shared by the CSI controller and the node agent.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod calls;
pub mod convert;

/// Generated CSI messages and services.
pub mod csi {
    #![allow(clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "generated")]
    tonic::include_proto!("csi.v1");
}

/// Generated plugin registration messages and services.
pub mod registration {
    #![allow(clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "generated")]
    tonic::include_proto!("pluginregistration");
}
