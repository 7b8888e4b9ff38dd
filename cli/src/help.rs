//! Adds headings and the examples of `examples.txt` to `--help`. Its tests generate the command reference in the docs.

use clap::Command;

/// The headings of `skiff --help`, each with its commands.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Getting started", &["up", "down", "demo", "dashboard"]),
    ("Workloads", &["apply", "diff", "get", "describe", "delete", "scale", "logs", "exec", "port-forward", "compose"]),
    ("Images and standalone containers", &["build", "builder", "image", "container", "run", "ps", "stop", "rm"]),
    ("Troubleshooting", &["status", "doctor", "alerts", "log-level", "timeline", "explain", "drill", "policy"]),
    ("Machines", &["cluster", "install", "uninstall", "server", "agent", "node-shutdown"]),
    ("Cluster administration", &["upgrade", "reboot", "member", "drain", "uncordon", "rebalance", "gateway"]),
    ("Data", &["volume", "storage", "backup", "recover", "start-empty"]),
    ("Credentials and keys", &["token", "kubeconfig", "ca", "token-key", "secrets-encrypt"]),
    ("Other", &["store", "completion", "version", "help"]),
];

/// Lists the commands under headings. clap has headings only for flags, so the list becomes part of the template.
pub fn with_groups(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or_default();

    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in names {
            // clap adds `help` later.
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or("Print this message or the help of a command".into(), ToString::to_string);
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }

    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

/// The flags that `-h` shows for the commands that run a machine, which have up to a hundred.
const COMMON_MACHINE_FLAGS: [&str; 19] = [
    "advertise",
    "backup-incremental",
    "backup-interval",
    "backup-recipient",
    "backup-s3",
    "config",
    "data-dir",
    "disable",
    "dry-run",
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

fn examples() -> impl Iterator<Item = &'static str> {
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
            command.after_help("Examples:\n  skiff up\n  skiff apply -f manifests/hello\n  skiff get pods")
        }
        false => command.after_help(format!("Examples:\n  {}", own_examples.join("\n  "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command;
    use std::fmt::Write as _;

    /// Every visible command with its path, parents first.
    fn visible<'c>(command: &'c Command, path: &str) -> Vec<(String, &'c Command)> {
        let shown = command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help");
        let below = shown.flat_map(|sub| visible(sub, &format!("{path} {}", sub.get_name())));
        std::iter::once((path.to_owned(), command)).chain(below).collect()
    }

    #[test]
    fn every_command_is_under_exactly_one_heading() {
        let mut root = command();
        root.build();

        let mut shown: Vec<_> =
            root.get_subcommands().filter(|sub| !sub.is_hide_set()).map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        shown.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, shown, "update GROUPS");
    }

    #[test]
    fn every_command_has_an_example_that_parses() {
        for (path, command) in visible(&command(), "skiff") {
            assert!(command.get_after_help().is_some(), "add an example of `{path}` to examples.txt");
        }

        for line in examples() {
            command().try_get_matches_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn the_summary_of_a_machine_command_is_short() {
        for path in ["server", "agent", "install server", "install agent"] {
            let help = |flag: &str| {
                let line = format!("skiff {path} {flag}");
                with_short_summaries(command()).try_get_matches_from(line.split(' ')).unwrap_err().to_string()
            };
            assert!(help("-h").lines().count() < 60 && help("-h").contains("--token"), "{}", help("-h"));
            assert!(help("--help").contains("--eviction-hard"), "{path}");
        }
    }

    #[test]
    fn earlier_names_still_parse() {
        for line in ["skiff sealing status", "skiff server --seal secrets,configmaps"] {
            command().try_get_matches_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    /// The long suite runs the `sh` blocks. This also covers the commands that need real machines.
    #[test]
    fn commands_in_the_docs_have_known_names_and_flags() {
        use clap::error::ErrorKind::{InvalidSubcommand, UnknownArgument};

        let root = std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        let folders = ["docs/tasks", "docs/tutorials"].map(|folder| std::fs::read_dir(root.join(folder)).unwrap());
        let pages = folders.into_iter().flatten().map(|entry| entry.unwrap().path()).chain([root.join("README.md")]);
        let mut checked = 0;

        for page in pages {
            let text = std::fs::read_to_string(&page).unwrap().replace("\\\n", " ");
            let blocks = text.split("```").skip(1).step_by(2).filter(|block| block.starts_with("console"));
            for line in blocks.flat_map(str::lines).filter(|line| line.starts_with("skiff ")) {
                let arguments = line.split(['#', '|', '<', '>', '&']).next().unwrap().split_whitespace();
                if let Err(error) = command().try_get_matches_from(arguments) {
                    let is_unknown = matches!(error.kind(), InvalidSubcommand | UnknownArgument);
                    assert!(!is_unknown, "{}: {line}: {error}", page.display());
                }
                checked += 1;
            }
        }

        assert!(checked > 20, "only {checked} commands were found");
    }

    /// To update the page, run this test with `SKIFF_BLESS=1`.
    #[test]
    fn the_command_reference_is_current() {
        let mut root = command();
        root.build();
        let mut page =
            "# Commands and flags\n\nThis page is generated from the commands' help. `skiff COMMAND --help` prints more detail.\n"
                .to_owned();

        for (path, command) in visible(&root, "skiff") {
            if path == "skiff" || !command.has_subcommands() {
                let help = command.clone().render_help().to_string();
                let lines: Vec<_> = help.lines().map(str::trim_end).collect();
                let _ = writeln!(page, "\n## {path}\n\n```text\n{}\n```", lines.join("\n"));
            }
        }

        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");
        if std::env::var_os("SKIFF_BLESS").is_some() {
            std::fs::write(path, &page).unwrap();
        }

        let is_current = std::fs::read_to_string(path).is_ok_and(|text| text == page);
        assert!(is_current, "docs/reference/commands.md is out of date; run `SKIFF_BLESS=1 cargo test -p skiff-cli`");
    }
}
