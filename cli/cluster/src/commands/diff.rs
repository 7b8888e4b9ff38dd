//! `skiff diff`: shows what `skiff apply` would change, from a server dry run.

use skiff_console::print::print_data;
use skiff_operations::apply::batch::changes;
use skiff_operations::apply::sides::sides;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::errors::format_error;
use skiff_operations::{documents, unified};
use std::path::PathBuf;
use std::process::ExitCode;

/// Show what apply would change
///
/// Exits with 0 if nothing would change, 1 if something would, and 2 on an error. The values of Secrets are masked.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// File, directory, or - for stdin; may be repeated
    #[arg(short, long = "filename", required = true)]
    filename: Vec<PathBuf>,
    /// Process directories recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    Ok(match print_changes(&options).await {
        Ok(differs) => ExitCode::from(u8::from(differs)),
        Err(error) => {
            eprintln!("{}", format_error(&error));
            ExitCode::from(2)
        }
    })
}

async fn print_changes(options: &Options) -> anyhow::Result<bool> {
    let documents = documents::read_all(&options.filename, options.recursive)?;
    let api = options.cluster.api()?;

    let mut text = String::new();
    for change in changes(&api, &documents, options.cluster.namespace.as_deref(), true).await? {
        let [before, after] = sides(&change)?;
        if before != after {
            let name = change.namespace.map(|namespace| namespace + "/").unwrap_or_default() + &change.name;
            text += &format!("--- live/{name}\n+++ merged/{name}\n{}", unified::hunks(&before, &after));
        }
    }
    print_data(&text)?;
    Ok(!text.is_empty())
}
