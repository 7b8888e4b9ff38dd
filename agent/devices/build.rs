//! Compiles the device plugin and DRA protocols with protox, so that protoc is not required.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=plugin.proto");
    println!("cargo:rerun-if-changed=dra.proto");
    // Plugin responses are persisted in a file.
    let builder = tonic_prost_build::configure().type_attribute(".", "#[derive(serde::Serialize, serde::Deserialize)]");
    Ok(builder.btree_map(".").compile_fds(protox::compile(["plugin.proto", "dra.proto"], ["."])?)?)
}
