//! The guard of layers must see every header that the tar library does. Three bytes of input describe one block.

#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_oci::layer::guard::{RECORD_BYTES_MAX, TarGuard};
use std::io::{self, Read as _};
use tar::{Archive, EntryType, Header};

fuzz_target!(|input: &[u8]| {
    let blocks: Vec<_> = input.as_chunks().0.iter().take(16).map(block).collect();
    let mut padding = io::repeat(0).take(RECORD_BYTES_MAX);
    let mut archive = Archive::new(TarGuard::new(blocks.as_flattened().chain(&mut padding)));
    archive.entries().unwrap().map_while(Result::ok).for_each(drop);

    drop(archive);
    assert!(padding.limit() > 0, "the library buffered an oversized record");
});

fn block(&[kind, size, flag]: &[u8; 3]) -> [u8; 512] {
    let mut block = [0; 512];
    match kind {
        b'=' => block[..13].copy_from_slice(format!("13 size={:04}\n", u32::from(size) * 32).as_bytes()),
        b'+' => block[504] = flag % 4,
        b'!' => block = header(b'L', 2 * RECORD_BYTES_MAX, 0),
        _ => block = header(kind, [0, 13, 512, 513][usize::from(size % 4)], flag),
    }
    block
}

fn header(kind: u8, size: u64, flag: u8) -> [u8; 512] {
    let mut header = match flag % 4 {
        0 | 1 => Header::new_gnu(),
        2 => Header::new_ustar(),
        _ => Header::new_old(),
    };
    if let Some(gnu) = header.as_gnu_mut() {
        gnu.set_real_size(0);
        gnu.set_is_extended(flag % 4 == 1);
    }

    header.set_entry_type(EntryType::new(kind));
    header.set_size(size);
    header.set_cksum();
    *header.as_bytes()
}
