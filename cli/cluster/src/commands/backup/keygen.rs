//! `skiff backup keygen`: creates the key pair for encrypted backups.

use anyhow::{Context as _, ensure};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

/// Create a key pair for encrypted backups: write the private key to a file, and print the public key
#[derive(clap::Args, Debug)]
pub struct KeygenArgs {
    /// The file for the private key
    file: PathBuf,
}

pub fn run(args: &KeygenArgs) -> anyhow::Result<()> {
    let path = args.file.display();
    ensure!(!args.file.exists(), "{path} exists, and backups may need the key in it; keep it, or name another file");

    let (secret, public) = skiff_backup::generate_identity();
    let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&args.file);
    let written = file.and_then(|mut file| file.write_all(secret.as_bytes()).and_then(|()| file.sync_all()));
    written.with_context(|| format!("creating {path}"))?;

    outln!("{public}");
    eprintln!("keep {path} away from the servers; a restore is impossible without it");
    Ok(())
}
