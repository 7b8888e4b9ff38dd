//! `skiff exec`: runs a command in a container.

use skiff_client::kinds::Pod;
use skiff_operations::connection::{ClusterArgs, encode, flag};
use skiff_operations::exec::{Input, exit_code, session};
use skiff_operations::names;
use std::process::ExitCode;

/// Run a command in a container
#[derive(clap::Args, Debug)]
pub struct Options {
    /// POD, or TYPE/NAME for one of its pods
    pod: String,
    /// Container name [default: the only or the annotated default container]
    #[arg(short, long, default_value = "")]
    container: String,
    /// Pass stdin to the container
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Allocate a TTY
    #[arg(short, long)]
    tty: bool,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let pod = names::pod(&api, &options.pod).await?;

    let mut path = api.namespaced::<Pod>(&api.namespace).subresource("exec").path(
        &pod,
        &[
            ("container", options.container.as_str()),
            ("stdin", flag(options.stdin)),
            ("stdout", "true"),
            ("stderr", flag(!options.tty)),
            ("tty", flag(options.tty)),
        ],
    );
    // An empty argument counts too.
    path.extend(options.command.iter().map(|argument| format!("&command={}", encode(argument))));

    let input = options.stdin.then(|| Box::new(std::io::stdin()) as Input);
    exit_code(&session(&api, &path, options.tty, input, &mut std::io::stdout()).await?)
}
