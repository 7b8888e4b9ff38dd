//! Sets `cfg(simulation)` in dev builds, which gives the tests the control plane's planted bugs.
//!
//! A Cargo feature would either reach release builds or make `cargo run` and `cargo test` compile separately.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    if std::env::var("PROFILE").as_deref() == Ok("debug") {
        println!("cargo:rustc-cfg=simulation");
    }
}
