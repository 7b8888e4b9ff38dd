//! Compiles the .proto files with protox, so that protoc is not required.

use std::path::Path;

const FILES: [&str; 7] = [
    "store.proto",
    "fleet.proto",
    "etcd/kv.proto",
    "etcd/rpc.proto",
    "etcd/lock.proto",
    "etcd/election.proto",
    "etcd/health.proto",
];

/// Patches the generated code, because the generator has no per-service codec option.
fn idle_codec(generated: &Path) -> std::io::Result<()> {
    let text = std::fs::read_to_string(generated)?;
    std::fs::write(generated, text.replace("tonic_prost::ProstCodec", "crate::codec::IdleCodec"))
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo:rerun-if-changed={file}");
    }
    let files = protox::compile(FILES, ["."])?;
    tonic_prost_build::configure().bytes(".").compile_fds(files)?;
    idle_codec(&Path::new(&std::env::var("OUT_DIR")?).join("skiff.fleet.v1.rs"))?;
    Ok(())
}
