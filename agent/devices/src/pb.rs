//! The messages and calls of `plugin.proto`, as they are generated from it.
#![allow(clippy::all, reason = "generated")]

tonic::include_proto!("v1beta1");
