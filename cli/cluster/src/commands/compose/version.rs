//! `skiff compose version`, with which scripts check that Compose is installed.

/// Print Skiff's version
#[derive(clap::Args, Debug)]
pub struct VersionArgs {
    /// Only the number
    #[arg(long)]
    short: bool,
}

pub fn run(args: &VersionArgs) {
    outln!("{}{}", if args.short { "" } else { "skiff compose " }, env!("CARGO_PKG_VERSION"));
}
