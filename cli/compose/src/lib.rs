//! Converts Compose files to Kubernetes manifests.
//!
//! ```text
//!   files -> load (variables, extends, include, merge) -> Project -> convert -> objects, builds and warnings
//! ```
//!
//! Each part takes the keys that it honours out of the document, and [`unsupported`] reports the rest, so no key is
//! dropped silently.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod addresses;
pub mod archive;
mod binds;
mod build;
mod claims;
mod code_folders;
mod colocation;
mod conceal;
mod container;
mod convert;
pub mod copies;
mod devices;
mod env_files;
mod false_spaces;
mod fields;
mod files;
mod hosts;
pub mod inert;
mod jobs;
mod kept_files;
mod load;
mod lost_variables;
mod merge;
mod migration;
mod names;
mod network;
mod one_off;
mod origin;
mod output;
pub mod pins;
mod ports;
mod pre_start;
mod record;
mod schedules;
mod security;
mod select;
mod service_names;
mod shared_pods;
mod site_access;
mod sites;
mod spelling;
mod strategy;
mod tags;
mod traefik;
mod ulimits;
mod unchanged;
mod unconcealed;
mod unsupported;
mod variables;
mod volumes;
mod volumes_from;
mod workload;

pub use claims::{holds_bind_mount, is_named_volume, lacks_purpose};
pub use code_folders::is_unwritten;
pub use container::literal;
pub use convert::{convert, restrain};
pub use load::{DEFAULT_FILES, Project, Source};
pub use merge::absolute;
pub use names::{
    ACME_ANNOTATION, DEPENDS_ON_ANNOTATION, HASH_ANNOTATION, HELPER_LABEL, LOOPBACK_ANNOTATION, NETWORK_LABEL,
    ONE_OFF_LABEL, PART_OF_LABEL, PARTS, PROJECT_LABEL, RESTARTS_WITH_ANNOTATION, SERVICE_LABEL, SITE_ANNOTATION,
    STOPPED, WORKLOADS, api_version, dns_label, hash, is_site, variables_secret,
};
pub use one_off::OneOff;
pub use origin::{Origin, repository_id};
pub use output::{Acme, Build, Condition, Conversion, External, HOSTNAME, Image, Service, Settings};
pub use record::{Place, Record, RolledBackImage};
pub use sites::has_sites;
pub use skiff_compose_proto::folders::is_system_path;
pub use skiff_compose_proto::template::{template, template_mut};
pub use skiff_compose_proto::version;
pub use variables::stored::Stored;
