//! Compiles the plugins' protocol in pure Rust (protox), so that no protoc is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=plugin.proto");
    println!("cargo:rerun-if-changed=dra.proto");
    // What a plugin has answered is kept in a file.
    let kept = tonic_prost_build::configure().type_attribute(".", "#[derive(serde::Serialize, serde::Deserialize)]");
    Ok(kept.btree_map(".").compile_fds(protox::compile(["plugin.proto", "dra.proto"], ["."])?)?)
}
