//! Links the binary for a fixed address (`docs/decisions/0033-what-a-node-has-of-its-own.md`).
//!
//! Every pod's helper is this binary. At an address of chance each would rewrite all its tables of pointers as it starts, and keep those megabytes for itself.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    // A static link has start-up code of its own for either way.
    if !std::env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|features| features.contains("crt-static")) {
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
}
