//! Skiff's internal gRPC services, generated from the .proto files in this crate. It depends on no other Skiff crate.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod codec;

/// Between the members of the store: `store.proto`.
pub mod store {
    #![allow(clippy::all, clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "generated")]
    tonic::include_proto!("skiff.store.v1");

    /// The format of the commands that this version writes, and the newest that it understands.
    pub const COMMAND_FORMAT: u32 = 2;
}

/// Between the control plane and the agents: `fleet.proto`.
pub mod fleet {
    #![allow(clippy::all, clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "generated")]
    tonic::include_proto!("skiff.fleet.v1");
}

pub mod capabilities;
pub mod object_updates;
pub mod round_trip;
pub mod tunnels;

/// The etcd v3 API under its standard package names: `etcd/*.proto`. The generated code uses relative paths between
/// packages, so they must remain siblings.
pub mod etcd {
    #![allow(clippy::all, clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "generated")]
    pub mod mvccpb {
        tonic::include_proto!("mvccpb");
    }
    pub mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }
    pub mod v3lockpb {
        tonic::include_proto!("v3lockpb");
    }
    pub mod v3electionpb {
        tonic::include_proto!("v3electionpb");
    }
}

/// gRPC's health protocol: `etcd/health.proto`.
pub mod health {
    #![allow(clippy::all, clippy::allow_attributes_without_reason, clippy::too_many_lines, reason = "generated")]
    tonic::include_proto!("grpc.health.v1");
}
