//! On-disk copies of the nftables rules for Services and NetworkPolicies, which an agent restores if it starts without
//! a server after a firewall reload.

use crate::{layout, policies};
use anyhow::{Context as _, Result};
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_netlink::nft::{Batch, Family, Nft, Table};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Policies come first, so that they are enforced before any Service forwards to a pod.
const TABLES: [&str; 2] = [policies::TABLE, layout::TABLE];

/// Files and their contents; None for a table that does not exist.
#[derive(Default)]
pub struct Copies(Vec<(PathBuf, Option<Vec<u8>>)>);

fn file(dir: &Path, family: Family, table: &str) -> PathBuf {
    dir.join(format!("{table}.{}.netlink", if family == Family::Ipv4 { "ip" } else { "ip6" }))
}

impl Copies {
    /// Reads a family's tables from the kernel. A ruleset that has just been flushed is skipped.
    pub fn read(&mut self, nft: &mut Nft, dir: &Path, family: Family) -> Result<()> {
        let [policies, services] = TABLES.map(|name| nft.snapshot(&Table::new(family, name)));
        if let (policies, Some(services)) = (policies?, services?) {
            let contents = [policies, Some(services)].map(|batch| batch.map(Batch::into_bytes));
            self.0.extend(TABLES.map(|name| file(dir, family, name)).into_iter().zip(contents));
        }
        Ok(())
    }

    /// The files are not synced: they matter only while the pods run.
    pub fn write(self) -> Result<()> {
        self.0.into_iter().try_for_each(|(file, contents)| {
            let written = match contents {
                Some(bytes) => write_copy(&file, &bytes),
                None => std::fs::remove_file(&file),
            };
            let written =
                written.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) });
            written.with_context(|| format!("update {}", file.display()))
        })
    }
}

fn write_copy(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    AtomicFile::new(file, Durability::Unsynced).write(bytes)
}

/// Loads the saved tables, if the Service table is missing. The policy table alone may be missing because no pod is
/// isolated.
pub fn restore(nft: &mut Nft, dir: &Path, family: Family) -> Result<()> {
    for name in TABLES {
        if !nft.has_table(family, layout::TABLE)?
            && !nft.has_table(family, name)?
            && let Ok(bytes) = std::fs::read(file(dir, family, name))
        {
            nft.commit(&format!("load the saved nftables table {name}"), Batch::from_bytes(family, name, &bytes))?;
            tracing::warn!("the nftables table {name} was missing and is restored from its last copy");
        }
    }
    Ok(())
}

pub fn remove(dir: &Path, family: Family) -> Result<()> {
    Copies(TABLES.map(|name| (file(dir, family, name), None)).into()).write()
}
