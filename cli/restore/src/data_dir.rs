//! A request to restore a backup into this machine's data directory, which only the full binary can do.

use crate::source::SourceArgs;
use std::path::PathBuf;

pub struct DataDirRestore<'a> {
    pub source: &'a SourceArgs,
    /// Defaults to that of the installed service.
    pub data_dir: Option<PathBuf>,
    /// The node that this machine replaces. Defaults to its own.
    pub node: Option<String>,
    pub volumes_only: bool,
    /// The names of the volumes and folders to restore. Defaults to all of the node.
    pub volumes: Vec<String>,
}
