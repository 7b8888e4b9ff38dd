//! Sets `cfg(simulation)` in dev builds, which enables the tests that plant a bug.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    if std::env::var("PROFILE").as_deref() == Ok("debug") {
        println!("cargo:rustc-cfg=simulation");
    }
}
