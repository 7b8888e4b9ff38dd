//! Reads the current keys of the store's snapshot in a backup, without the store.
//!
//! The file has a header record, records with every version of each key in ascending order, padding, and its SHA-256.

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, Bytes};
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use skiff_proto::store::{COMMAND_FORMAT, SnapshotHeader, SnapshotPairs};
use std::collections::BTreeMap;
use std::path::Path;

const CHECKSUM_BYTES: usize = 32;

pub struct StoreSnapshot {
    pub revision: u64,
    pub keys: BTreeMap<Bytes, Bytes>,
}

impl StoreSnapshot {
    pub fn read(file: &Path) -> anyhow::Result<StoreSnapshot> {
        let data = std::fs::read(file).with_context(|| format!("reading the snapshot {}", file.display()))?;
        parse(data.into()).with_context(|| format!("{} is not a complete snapshot of Skiff's store", file.display()))
    }
}

fn parse(mut data: Bytes) -> anyhow::Result<StoreSnapshot> {
    ensure!(data.len() > CHECKSUM_BYTES, "its size is {} bytes", data.len());
    let checksum = data.split_off(data.len() - CHECKSUM_BYTES);
    ensure!(Sha256::digest(&data)[..] == *checksum, "its checksum is wrong");

    let header = SnapshotHeader::decode(next_record(&mut data)?)?;
    ensure!(header.format <= COMMAND_FORMAT, "its format {} is newer than this version of Skiff", header.format);

    let mut keys = BTreeMap::new();
    let mut count = 0;
    loop {
        let chunk = SnapshotPairs::decode(next_record(&mut data)?)?;
        count += chunk.pairs.len() as u64;
        for pair in chunk.pairs {
            // Version 0 marks a deletion.
            match pair.version {
                0 => keys.remove(&pair.key),
                _ => keys.insert(pair.key, pair.value),
            };
        }

        if chunk.last {
            ensure!(count == chunk.total, "{count} pairs where {} were written", chunk.total);
            return Ok(StoreSnapshot { revision: header.revision, keys });
        }
    }
}

/// A record is its length, its CRC-32 and its payload.
fn next_record(data: &mut Bytes) -> anyhow::Result<Bytes> {
    let length = data.try_get_u32_le()? as usize;
    let checksum = data.try_get_u32_le()?;

    let is_intact = length > 0 && data.get(..length).is_some_and(|payload| crc32fast::hash(payload) == checksum);
    ensure!(is_intact, "it has a bad record");
    Ok(data.split_to(length))
}
