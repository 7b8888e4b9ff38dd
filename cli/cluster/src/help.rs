//! Adds headings and the examples of `examples.txt` to `--help`.

use clap::Command;
use std::ffi::OsString;

/// The headings of `skiff --help`, each with the commands that a new user needs.
pub const ESSENTIALS: [(&str, &[&str]); 4] = [
    ("Getting started", &["cluster create", "compose up", "status", "dashboard"]),
    ("Applications", &["compose ps", "compose logs", "compose exec", "compose rollback"]),
    ("Looking after the cluster", &["cluster add", "doctor", "backup", "upgrade", "reboot"]),
    ("Kubernetes manifests", &["apply", "get"]),
];

/// The headings of `skiff help`, each with its commands.
pub const GROUPS: [(&str, &[&str]); 9] = [
    ("Getting started", &["cluster", "compose", "status", "dashboard"]),
    ("Kubernetes objects", &["apply", "diff", "get", "describe", "delete", "scale", "logs", "exec", "port-forward"]),
    ("Images and standalone containers", &["build", "builder", "image", "container", "run", "ps", "stop", "rm"]),
    (
        "Troubleshooting",
        &["doctor", "alerts", "log-level", "history", "usage", "timeline", "explain", "drill", "policy"],
    ),
    ("This machine", &["install", "uninstall", "server", "agent", "node-shutdown", "up", "down", "demo"]),
    ("Cluster administration", &["upgrade", "reboot", "member", "drain", "uncordon", "rebalance", "dns", "gateway"]),
    ("Data", &["volume", "storage", "backup", "recover", "start-empty"]),
    ("Credentials and keys", &["token", "kubeconfig", "ca", "token-key", "secrets-encrypt"]),
    ("Other", &["store", "completion", "version", "help"]),
];

/// The command whose path after `skiff` is `path`.
pub fn find<'c>(root: &'c Command, path: &str) -> Option<&'c Command> {
    path.split(' ').try_fold(root, |parent, name| parent.find_subcommand(name))
}

/// clap has headings only for flags, so the list of commands becomes part of the template.
fn with_list(root: Command, groups: &[(&str, &[&str])], footer: &str) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = groups.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or_default();

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in groups.iter().filter(|(_, names)| names.iter().any(|name| is_present(&root, name))) {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names.iter().filter(|name| is_present(&root, name)) {
            let about = find(&root, name).and_then(Command::get_about);
            let about = about.map_or("Print this message or the help of a command".into(), ToString::to_string);
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }

    template += &format!("{footer}\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

/// clap adds `help` later.
fn is_present(root: &Command, path: &str) -> bool {
    path == "help" || find(root, path).is_some()
}

/// Lists all commands under headings.
pub fn with_groups(root: Command) -> Command {
    let names = GROUPS.iter().flat_map(|(_, names)| *names).copied();
    let absent: Vec<_> = names.filter(|name| !is_present(&root, name)).collect();

    let header = root.get_styles().get_header();
    let footer = match absent.is_empty() {
        true => String::new(),
        false => format!("\n{header}Only in the full binary for Linux:{header:#}\n  {}\n", absent.join(", ")),
    };
    with_list(root, &GROUPS, &footer)
}

/// Lists only the essential commands, unless the process's `arguments` ask for more than `--help`.
pub fn with_essentials(root: Command, arguments: &[OsString]) -> Command {
    if !arguments.iter().skip(1).all(|argument| argument == "-h" || argument == "--help") {
        return root;
    }
    with_list(root, &ESSENTIALS, "\n`skiff help` lists all commands, and `skiff COMMAND --help` describes one.\n")
}

/// The flags that `-h` shows for the commands that run a machine, which have up to a hundred.
const COMMON_MACHINE_FLAGS: [&str; 20] = [
    "advertise",
    "backup-incremental",
    "backup-interval",
    "backup-recipient",
    "backup-s3",
    "config",
    "data-dir",
    "disable",
    "dry-run",
    "https",
    "join",
    "name",
    "no-agent",
    "node-external-ip",
    "node-ip",
    "node-label",
    "server",
    "tls-san",
    "token",
    "virtual-ip",
];

/// Leaves the other flags of those commands to `--help`.
pub fn with_short_summaries(root: Command) -> Command {
    let shorten = |command: Command| {
        let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let command = command.mut_args(|arg| {
            let is_common = arg.get_long().is_none_or(|name| COMMON_MACHINE_FLAGS.contains(&name));
            arg.hide_short_help(!is_common)
        });
        command
            .after_help(format!("These are the common flags; --help lists all.\n\n{examples}"))
            .after_long_help(examples)
    };
    let shorten_roles = |parent: Command| parent.mut_subcommand("server", shorten).mut_subcommand("agent", shorten);
    shorten_roles(root).mut_subcommand("install", shorten_roles)
}

pub fn examples() -> impl Iterator<Item = &'static str> {
    include_str!("examples.txt").lines().filter(|line| !line.starts_with('#'))
}

/// Adds its examples to `command`, which is invoked as `path`, and to each of its subcommands.
pub fn with_examples(command: Command, path: &str) -> Command {
    with_examples_from(&examples().collect::<Vec<_>>(), command, path)
}

fn with_examples_from(candidates: &[&str], command: Command, path: &str) -> Command {
    let is_own = |line: &&str| line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
    let own_examples: Vec<_> = candidates.iter().copied().filter(is_own).collect();

    let command = command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        with_examples_from(&own_examples, subcommand, &path)
    });

    match own_examples.is_empty() {
        true => command,
        false if path == "skiff" => {
            command.after_help("Examples:\n  skiff cluster create root@192.0.2.1\n  skiff compose up\n  skiff status")
        }
        false => command.after_help(format!("Examples:\n  {}", own_examples.join("\n  "))),
    }
}
