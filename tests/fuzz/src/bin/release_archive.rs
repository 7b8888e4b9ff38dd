//! The stored objects of a Compose release. The input is an archive, and also the text inside one.

#![no_main]

use flate2::Compression;
use flate2::write::GzEncoder;
use libfuzzer_sys::fuzz_target;
use skiff_compose::{PROJECT_LABEL, archive};
use std::io::Write as _;

fuzz_target!(|input: &[u8]| {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(input).unwrap();

    for packed in [input, &encoder.finish().unwrap()] {
        for object in archive::unpack(packed, "shop").unwrap_or_default() {
            assert_eq!(skiff_types::meta::label(&object, PROJECT_LABEL), Some("shop"));
        }
    }
});
