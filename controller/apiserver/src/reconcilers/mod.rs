//! Background tasks that create and maintain the objects that the API server itself manages. They write through the
//! in-process client, like any controller.

pub mod api_services;
pub mod availability;
pub mod bootstrap;
pub mod builtin_classes;
pub mod cluster_info;
pub mod crds;
pub mod custom_metrics;
pub mod default_services;
pub mod flow_control;
pub mod service_cidrs;
pub mod type_checking;
