//! The fields of a tar entry's PAX record (POSIX.1-2008, pax, "pax Extended Header").
//!
//! The tar library splits records at line feeds, which names and binary attribute values may contain.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// One entry's record; empty if it has none.
pub struct PaxFields(pub Vec<u8>);

impl PaxFields {
    /// Keys and values, in order. Each field is `LENGTH KEY=VALUE\n`, and its length counts all of that.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let mut rest = &self.0[..];
        let fields = std::iter::from_fn(move || {
            let space = rest.iter().position(|byte| *byte == b' ')?;
            let (field, after) = rest.split_at_checked(str::from_utf8(&rest[..space]).ok()?.parse().ok()?)?;
            rest = after;
            field.get(space + 1..)?.strip_suffix(b"\n")
        });

        fields.filter_map(|field| {
            let equals = field.iter().position(|byte| *byte == b'=')?;
            Some((str::from_utf8(&field[..equals]).ok()?, &field[equals + 1..]))
        })
    }

    /// The last value of a key. An empty value unsets it.
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        let (_, value) = self.iter().filter(|(record_key, _)| *record_key == key).last()?;
        (!value.is_empty()).then_some(value)
    }

    pub fn path(&self, key: &str) -> Option<PathBuf> {
        self.get(key).map(|value| OsStr::from_bytes(value).into())
    }

    pub fn number(&self, key: &str) -> io::Result<Option<u64>> {
        self.get(key).map(decimal).transpose()
    }

    /// Seconds and nanoseconds.
    pub fn mtime(&self) -> Option<(i64, u32)> {
        let text = str::from_utf8(self.get("mtime")?).ok()?;
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let nanoseconds: u32 = format!("{fraction:0<9.9}").parse().ok()?;
        Some((seconds.parse().ok()?, nanoseconds))
    }

    /// The extended attributes.
    pub fn attributes(&self) -> impl Iterator<Item = (String, Vec<u8>)> {
        self.iter().filter_map(|(key, value)| Some((key.strip_prefix("SCHILY.xattr.")?.to_owned(), value.to_vec())))
    }
}

pub fn decimal(digits: &[u8]) -> io::Result<u64> {
    let number = str::from_utf8(digits).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "invalid number in an extended header"))
}
