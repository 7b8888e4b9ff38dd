//! A layer's PAX record, then `|` and the entry's content, which may begin with a sparse map.

#![no_main]

#[path = "../../../../runtime/src/image/layer/sparse.rs"]
mod sparse;

use libfuzzer_sys::fuzz_target;
use skiff_oci::layer::pax;
use std::io::{self, Read as _};

fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == b'|');
    let fields = pax::PaxFields(parts.next().unwrap_or_default().to_vec());
    std::hint::black_box((fields.mtime(), fields.path("path"), fields.attributes().count()));

    let mut content = parts.next().unwrap_or_default().chain(io::repeat(0).take(512));
    let Ok(Some(map)) = sparse::SparseMap::read(&fields, &mut content) else { return };
    let bounds = map.regions.iter().flat_map(|(offset, length)| [*offset, offset + length]);
    assert!(bounds.chain([map.bytes]).is_sorted());
});
