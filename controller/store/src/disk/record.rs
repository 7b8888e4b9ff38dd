//! Record framing: a length and a checksum before each payload, and how to distinguish torn writes from corruption.
//!
//! A crash can tear the tail of the file being written. That part was never acknowledged and is truncated. Damage
//! anywhere else is corruption, and the replica stops rather than guess.

use std::io::{self, Read};

/// Bytes before each payload: length (4, little-endian) and CRC-32 of the payload (4).
pub const HEADER: usize = 8;
/// Maximum payload size; a larger length indicates corruption.
const PAYLOAD_MAX: usize = 256 << 20;

/// Appends a record to a buffer.
pub fn push(buffer: &mut Vec<u8>, payload: &[u8]) {
    buffer.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    buffer.extend_from_slice(&crc32fast::hash(payload).to_le_bytes());
    buffer.extend_from_slice(payload);
}

/// Appends a record whose payload is written in place.
pub fn push_with(buffer: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEADER]);
    write(buffer);

    let payload = &buffer[start + HEADER..];
    let len = payload.len() as u32;
    let checksum = crc32fast::hash(payload);
    buffer[start..start + 4].copy_from_slice(&len.to_le_bytes());
    buffer[start + 4..start + HEADER].copy_from_slice(&checksum.to_le_bytes());
}

/// The result of reading at an offset.
#[derive(Debug, PartialEq)]
pub enum ReadResult<'a> {
    /// A valid record, and the offset after it.
    Record(&'a [u8], usize),
    /// Nothing was written from here on.
    End,
    /// An invalid record: too short, or with a wrong checksum.
    Bad,
}

/// Reads the record at `offset`.
pub fn next(data: &[u8], offset: usize) -> ReadResult<'_> {
    let rest = &data[offset.min(data.len())..];
    // Files are preallocated with zeros.
    if rest.iter().take(HEADER).all(|byte| *byte == 0) && rest.iter().all(|byte| *byte == 0) {
        return ReadResult::End;
    }
    match valid_payload(rest) {
        Some(payload) => ReadResult::Record(payload, offset + HEADER + payload.len()),
        None => ReadResult::Bad,
    }
}

/// Whether the bad record at `offset` can be a torn tail, meaning that no valid record follows it. Its length field is
/// not trusted, since that may be the corrupt part.
pub fn is_torn_tail(data: &[u8], offset: usize) -> bool {
    // Errs towards corruption: a torn batch that contains a record as a value stops the replica, whereas the opposite
    // mistake would lose data.
    let last = data.iter().rposition(|byte| *byte != 0).map_or(0, |position| position + 1);
    !(offset + 1..last).any(|position| valid_payload(&data[position..]).is_some())
}

/// The payload of the record at the start of `rest`, if it is valid.
fn valid_payload(rest: &[u8]) -> Option<&[u8]> {
    let (header, rest) = rest.split_at_checked(HEADER)?;
    let len = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
    let checksum = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    // A run of zeros must not read as empty records.
    let payload = rest.get(..len).filter(|_| len > 0 && len <= PAYLOAD_MAX)?;
    (crc32fast::hash(payload) == checksum || bug!("checksum_not_checked")).then_some(payload)
}

/// Reads the next record of a stream, including its header, into `buffer`, and returns whether it is valid. If not, an
/// empty buffer means end of stream.
pub fn read_next(reader: &mut dyn Read, buffer: &mut Vec<u8>) -> io::Result<bool> {
    buffer.clear();
    reader.take(HEADER as u64).read_to_end(buffer)?;
    let Some(len) = buffer.first_chunk::<4>().filter(|_| buffer.len() == HEADER) else { return Ok(false) };
    let len = u32::from_le_bytes(*len) as usize;

    if len == 0 || len > PAYLOAD_MAX {
        return Ok(false);
    }

    reader.take(len as u64).read_to_end(buffer)?;
    Ok(valid_payload(buffer).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(payloads: &[&[u8]]) -> Vec<u8> {
        let mut data = Vec::new();
        payloads.iter().for_each(|p| push(&mut data, p));
        data
    }

    fn count(data: &[u8]) -> (usize, usize) {
        let mut at = 0;
        let mut count = 0;

        while let ReadResult::Record(_, after) = next(data, at) {
            (at, count) = (after, count + 1);
        }

        (count, at)
    }

    #[test]
    fn detects_torn_tail_at_any_byte() {
        let data = file(&[b"one", b"twotwo", b"three"]);
        let second_ends = count(&data[..data.len() - 1]).1;

        for cut in second_ends + 1..data.len() {
            let torn = &data[..cut];
            assert_eq!(count(torn), (2, second_ends), "cut at {cut}");
            assert!(is_torn_tail(torn, second_ends), "cut at {cut}");
        }
    }

    #[test]
    fn a_flipped_bit_in_the_middle_is_not_a_torn_tail() {
        let clean = file(&[b"one", b"twotwo", b"three"]);
        let first_ends = HEADER + 3;

        for at in first_ends..first_ends + HEADER + 6 {
            let mut data = clean.clone();
            data[at] ^= 0x10;
            assert_eq!(count(&data).0, 1, "flip at {at}");
            assert!(!is_torn_tail(&data, first_ends), "flip at {at}");
        }
    }

    /// As in log segments, zeros follow, so a corrupt length still points into the file.
    #[test]
    fn flipped_bit_before_last_record_is_corruption() {
        let mut clean = file(&[b"one", b"twotwo", b"three"]);
        let first_ends = HEADER + 3;
        let last = 2 * HEADER + 9;
        clean.resize(5000, 0);

        for bit in first_ends * 8..last * 8 {
            let mut data = clean.clone();
            data[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(next(&data, first_ends), ReadResult::Bad, "bit {bit}");
            assert!(!is_torn_tail(&data, first_ends), "bit {bit}");
        }
    }

    #[test]
    fn zeros_are_not_records() {
        assert_eq!(next(&[0; 64], 0), ReadResult::End);
        let mut late = [0; 64];
        late[40] = 1;
        assert_eq!(next(&late, 0), ReadResult::Bad);
        assert!(is_torn_tail(&late, 0));
    }
}
