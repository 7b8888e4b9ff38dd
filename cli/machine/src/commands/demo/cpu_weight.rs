//! Raises the CPU weight of the demo's pods.
//!
//! By default the pods and data planes of all nodes together weigh as much as one process, and each server nine times
//! as much. On a busy machine they then wait for a CPU for longer than the clients' timeout.

use anyhow::Context as _;
use std::fs;
use std::path::PathBuf;

/// About the weight of the three servers together, for cgroup v1 and v2.
const WEIGHTS: [(&str, &str); 2] = [("cpu.shares", "32768"), ("cpu.weight", "3200")];

/// Restores the previous weight when it is dropped.
pub struct RaisedWeight {
    file: PathBuf,
    previous: String,
}

/// Changes nothing if another cluster or an installed node shares the pods' cgroup tree.
pub fn raise(instance: &str) -> anyhow::Result<Option<RaisedWeight>> {
    for base in skiff_local::cgroups::bases()? {
        let tree = base.join("skiff");
        let Some((name, weight)) = WEIGHTS.into_iter().find(|(name, _)| tree.join(name).exists()) else { continue };

        let entries = fs::read_dir(&tree).with_context(|| format!("listing {}", tree.display()))?;
        if entries.flatten().any(|entry| entry.path().is_dir() && entry.file_name() != instance) {
            return Ok(None);
        }

        let file = tree.join(name);
        let previous = fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
        fs::write(&file, weight).with_context(|| format!("writing {}", file.display()))?;
        return Ok(Some(RaisedWeight { file, previous }));
    }
    Ok(None)
}

impl Drop for RaisedWeight {
    fn drop(&mut self) {
        if let Err(error) = fs::write(&self.file, &self.previous) {
            outln!("warning: restoring {}: {error}", self.file.display());
        }
    }
}
