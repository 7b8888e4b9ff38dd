//! The maps of sparse files in PAX archives (GNU tar manual, "Storing Sparse Files").
//!
//! Such an entry holds only the file's data regions. Formats 0.0 and 0.1 list them in the PAX record, and 1.0, which
//! bsdtar also writes, in blocks before the data.

use skiff_oci::layer::guard::{RECORD_BYTES_MAX, limit_exceeded};
use skiff_oci::layer::pax::{PaxFields, decimal};
use std::io::{self, Read};

/// The layout of a sparse file.
#[derive(Debug, PartialEq)]
pub struct SparseMap {
    /// The file's length, with its holes.
    pub bytes: u64,
    /// The offset and length of each data region, ascending.
    pub regions: Vec<(u64, u64)>,
}

impl SparseMap {
    /// Returns `None` for an ordinary file. Afterwards `content` is at the first data region.
    pub fn read(pax: &PaxFields, content: &mut impl Read) -> io::Result<Option<SparseMap>> {
        let Some(bytes) = pax.number("GNU.sparse.realsize")?.or(pax.number("GNU.sparse.size")?) else {
            return Ok(None);
        };

        let numbers = match (pax.number("GNU.sparse.major")?, pax.get("GNU.sparse.map")) {
            (Some(2..), _) => Err(invalid()),
            (Some(1), _) => read_blocks(content),
            (_, Some(list)) => list.split(|byte| *byte == b',').map(decimal).collect(),
            (_, None) => {
                let fields = pax.iter().filter(|(key, _)| matches!(*key, "GNU.sparse.offset" | "GNU.sparse.numbytes"));
                fields.map(|(_, value)| decimal(value)).collect()
            }
        }?;

        let mut regions = Vec::new();
        let mut end = 0;
        for pair in numbers.chunks(2) {
            let &[offset, length] = pair else { return Err(invalid()) };
            end = offset.checked_add(length).filter(|next| offset >= end && *next <= bytes).ok_or_else(invalid)?;
            regions.push((offset, length));
        }
        Ok(Some(SparseMap { bytes, regions }))
    }
}

/// Reads a count of regions and two numbers for each, one per line and padded to a whole block.
fn read_blocks(content: &mut impl Read) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    let mut line = Vec::new();
    let mut block = [0; 512];

    for _ in 0..RECORD_BYTES_MAX / 512 {
        content.read_exact(&mut block)?;
        for byte in block {
            if byte != b'\n' {
                line.push(byte);
                continue;
            }

            numbers.push(decimal(&std::mem::take(&mut line))?);
            if numbers.len() as u64 > numbers[0].saturating_mul(2) {
                return Ok(numbers.split_off(1));
            }
        }
    }
    Err(limit_exceeded(&format!("a sparse map of more than {RECORD_BYTES_MAX} bytes")))
}

pub fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid sparse map; create the archive without --sparse")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_are_ordered_and_within_the_file() {
        let pax = PaxFields(b"22 GNU.sparse.major=1\n27 GNU.sparse.realsize=100\n".to_vec());
        for (map, expect) in [
            ("0", Some(vec![])),
            ("2 10 5 100 0", Some(vec![(10, 5), (100, 0)])),
            ("2 10 5 14 1", None),
            ("1 99 2", None),
            ("1 1 18446744073709551615", None),
            ("18446744073709551615 0 1", None),
            ("1 -1 2", None),
        ] {
            let lines = map.replace(' ', "\n") + "\n";
            let read = SparseMap::read(&pax, &mut lines.as_bytes().chain(io::repeat(0)));
            assert_eq!(read.ok().map(|map| map.unwrap().regions), expect, "{map}");
        }
    }
}
