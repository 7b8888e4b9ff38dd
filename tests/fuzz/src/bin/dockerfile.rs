//! Dockerfiles, and the expansion of their variables.

#![no_main]

#[path = "../../../../runtime/build/src/dockerfile/mod.rs"]
mod dockerfile;
#[path = "../../../../runtime/build/src/error.rs"]
mod error;
#[path = "../../../../runtime/build/src/expand.rs"]
mod expand;

use libfuzzer_sys::fuzz_target;
use std::hint::black_box;

fuzz_target!(|input: &[u8]| {
    let Ok(file) = dockerfile::Dockerfile::read("Dockerfile", input) else { return };
    let value = |name: &str| (name.len() == 1).then(|| "src/é.tar.gz".to_owned());

    for instruction in &file.instructions {
        let mut expander = expand::Expander::new(file.escape, &value);
        black_box((expander.word(&instruction.text).ok(), expander.document(&instruction.text).ok()));
    }
});
