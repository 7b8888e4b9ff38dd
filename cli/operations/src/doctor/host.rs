//! The settings against which a host is checked before Skiff runs on it.

use skiff_types::cidr::Cidr;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
#[group(id = "host")]
#[command(next_help_heading = "Host checks")]
pub struct HostOptions {
    /// Data directory that Skiff will use
    #[arg(long, default_value = "/var/lib/skiff")]
    pub data_dir: PathBuf,
    /// Pod CIDRs that the cluster will use
    #[arg(long, default_value = "10.42.0.0/16", value_delimiter = ',')]
    pub cluster_cidr: Vec<Cidr>,
    /// Service CIDRs that the cluster will use
    #[arg(long, default_value = "10.43.0.0/16", value_delimiter = ',')]
    pub service_cidr: Vec<Cidr>,
}
