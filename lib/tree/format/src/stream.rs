//! The stream of one pass: records that each start with their length, as four bytes in big-endian order.
//!
//! Backup files store such records, so their tags and meanings must stay.

use prost::Message as _;
use std::io::{self, Read, Write};

/// The unit in which files are compared and sent.
pub const BLOCK_BYTES: usize = 256 << 10;
pub static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
const RECORD_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Record {
    /// Relative to the root, and empty for the root itself.
    #[prost(bytes = "vec", tag = "1")]
    pub path: Vec<u8>,
    #[prost(oneof = "Change", tags = "2, 3, 4, 5, 6, 7, 8, 9")]
    pub change: Option<Change>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Change {
    /// Removes the path with everything below it.
    #[prost(message, tag = "2")]
    Remove(()),
    /// Creates an empty file of this type.
    #[prost(message, tag = "3")]
    Create(FileType),
    /// Creates a hard link to this earlier path.
    #[prost(bytes = "vec", tag = "4")]
    Link(Vec<u8>),
    /// The block's bytes follow the record.
    #[prost(message, tag = "5")]
    Write(Block),
    /// Comes after the content of a file or directory.
    #[prost(message, tag = "6")]
    SetAttributes(Attributes),
    /// Ends the pass, with the digest of the tree.
    #[prost(bytes = "vec", tag = "7")]
    End(Vec<u8>),
    /// Ends the pass, with the sender's error.
    #[prost(string, tag = "8")]
    Fail(String),
    /// Starts the pass with this number. The first one, 0, starts from an empty tree.
    #[prost(uint32, tag = "9")]
    Begin(u32),
}

/// What cannot change without replacing the file.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FileType {
    /// The `S_IFMT` bits of the mode.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    #[prost(uint64, tag = "2")]
    pub device: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub link_target: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Block {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(uint32, tag = "2")]
    pub length: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Attributes {
    #[prost(uint32, tag = "1")]
    pub permissions: u32,
    #[prost(uint32, tag = "2")]
    pub uid: u32,
    #[prost(uint32, tag = "3")]
    pub gid: u32,
    #[prost(int64, tag = "4")]
    pub mtime_seconds: i64,
    #[prost(int64, tag = "5")]
    pub mtime_nanoseconds: i64,
    /// Only of a regular file.
    #[prost(uint64, tag = "6")]
    pub size: u64,
    #[prost(message, repeated, tag = "7")]
    pub xattrs: Vec<Xattr>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Xattr {
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

pub fn write(output: &mut dyn Write, path: &[u8], change: Change) -> io::Result<()> {
    let record = Record { path: path.to_vec(), change: Some(change) }.encode_to_vec();
    output.write_all(&(record.len() as u32).to_be_bytes())?;
    output.write_all(&record)
}

pub fn read(input: &mut dyn Read) -> io::Result<(Vec<u8>, Change)> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > RECORD_BYTES_MAX {
        return Err(invalid("a record is too large"));
    }

    let mut record = vec![0; length];
    input.read_exact(&mut record)?;
    let record = Record::decode(&record[..]).map_err(|error| invalid(&error.to_string()))?;
    Ok((record.path, record.change.ok_or_else(|| invalid("a record is of a newer release"))?))
}

pub fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid stream: {reason}"))
}
