//! `skiff compose exec`: runs a command in a service's container.

use super::containers::{self, Container};
use super::objects::Objects;
use anyhow::ensure;
use skiff_json::Value;
use skiff_operations::connection::encode;
use skiff_operations::exec::{Input, exit_code, session};
use std::io::{IsTerminal as _, Write};
use std::process::ExitCode;

/// Runs `"$@"` as the user `$0`. The exec API has no user, so this takes a tool of the image.
const AS_USER: &str = r#"
case "$0" in "$(id -u)" | "$(id -un 2>/dev/null)" | "$(id -u):$(id -g)") exec "$@" ;; esac
[ "$(id -u)" = 0 ] || { echo "the container does not run as root; use: skiff compose run --user $0" >&2; exit 126; }
for tool in gosu su-exec; do command -v $tool >/dev/null && exec $tool "$0" "$@"; done
name=$0
while IFS=: read -r user _ uid gid _ home _; do
    case "$0" in "$user" | "$uid" | "$uid:$gid") name=$user; export HOME="$home" ;; esac
done </etc/passwd
chroot --skip-chdir --userspec="$0" / true 2>/dev/null && exec chroot --skip-chdir --userspec="$0" / "$@"
exec su -m -s /bin/sh -c 'exec "$0" "$@"' -- "$name" "$@"
"#;

/// The flags that `exec` and `run` share.
#[derive(clap::Args, Debug)]
pub struct ProcessArgs {
    /// Run the command in the background
    #[arg(short, long)]
    pub detach: bool,
    /// Set a variable; repeatable
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Run as this user
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Allocate no TTY, even on a terminal
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Pass stdin to the command
    #[arg(short, long, default_value = "true", default_missing_value = "true", num_args = 0..=1, require_equals = true, action = clap::ArgAction::Set)]
    interactive: bool,
    /// Accepted for compatibility; a terminal gets a TTY
    #[arg(short, long, hide = true)]
    tty: bool,
}

impl ProcessArgs {
    pub fn has_tty(&self) -> bool {
        !self.no_tty && !self.detach && std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
    }

    pub fn input(&self) -> Input {
        if self.interactive && !self.detach { Box::new(std::io::stdin()) } else { Box::new(std::io::empty()) }
    }
}

/// Run a command in a service's container
#[derive(clap::Args, Debug)]
pub struct ExecArgs {
    #[command(flatten)]
    process: ProcessArgs,
    /// Which replica, from 1
    #[arg(long)]
    index: Option<usize>,
    /// The service, the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    words: Vec<String>,
}

pub async fn run(objects: &Objects, args: ExecArgs) -> anyhow::Result<ExitCode> {
    let process = &args.process;
    let container = containers::running(objects, &args.words[0], args.index).await?.remove(0);
    let complete = |entry: &String| {
        if entry.contains('=') {
            Some(entry.clone())
        } else {
            std::env::var(entry).ok().map(|value| format!("{entry}={value}"))
        }
    };
    let variables: Vec<_> = process.env.iter().filter_map(complete).collect();

    let mut command = Vec::new();
    if process.detach {
        command.extend(["sh", "-c", r#"trap '' HUP; "$@" >/dev/null 2>&1 &"#, "sh"]);
    }
    if let Some(user) = &process.user {
        command.extend(["sh", "-c", AS_USER, user]);
    }
    if let Some(dir) = &process.workdir {
        command.extend(["sh", "-c", r#"cd "$0" && exec "$@""#, dir]);
    }
    if !variables.is_empty() {
        command.push("env");
        command.extend(variables.iter().map(String::as_str));
    }
    command.extend(args.words[1..].iter().map(String::as_str).skip_while(|word| *word == "--"));

    let status =
        stream(objects, &container, &command, process.has_tty(), process.input(), &mut std::io::stdout()).await?;
    exit_code(&status)
}

/// Runs a command, or attaches to the container if there is none. Returns the final Status.
pub async fn stream(
    objects: &Objects,
    container: &Container,
    command: &[&str],
    tty: bool,
    input: Input,
    output: &mut dyn Write,
) -> anyhow::Result<Value> {
    let mut path = container.path(objects, if command.is_empty() { "attach" } else { "exec" });
    path += &format!("&stdin=true&stdout=true&stderr={}&tty={tty}", !tty);
    path.extend(command.iter().map(|word| format!("&command={}", encode(word))));
    session(&objects.api, &path, tty, Some(input), output).await
}

/// Runs a command that must succeed.
pub async fn check(
    objects: &Objects,
    container: &Container,
    command: &[&str],
    input: Input,
    output: &mut dyn Write,
) -> anyhow::Result<()> {
    let status = stream(objects, container, command, false, input, output).await?;
    ensure!(
        status["status"] == "Success",
        "{} in {}: {}",
        command[0],
        container.service,
        status["message"].as_str().unwrap_or("failed")
    );
    Ok(())
}
