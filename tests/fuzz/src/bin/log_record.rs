//! The records of a merged log, which a server parses and writes again.

#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use skiff_logs::Record;

fuzz_target!(|input: &[u8]| {
    for line in input.split(|byte| *byte == b'\n') {
        let record = Record::parse(&Bytes::copy_from_slice(line));
        let mut written = Vec::new();
        record.write(&mut written);

        assert_eq!(written.pop(), Some(b'\n'));
        assert!(!written.contains(&b'\n'));
        assert_eq!(Record::parse(&written.into()), record);
    }
});
