//! The hosts of the command line, and the flags of `skiff install` that each of them gets.

use super::ssh::Destination;
use crate::commands::install::given_keys;
use crate::commands::service::settings::{self, Role};
use crate::config_file::{self, Keys, texts};
use anyhow::{Context as _, anyhow, bail, ensure};
use clap::{ArgMatches, Command};
use skiff_json::Value;

/// The flags that `--help` lists. `skiff install server --help` has the others.
const LISTED_FLAGS: [&str; 4] = ["config", "overlay", "tls-san", "virtual-ip"];
/// Flags whose value cannot be the same on two hosts.
const OWN_FLAGS: [&str; 5] = ["name", "node-name", "advertise", "node-ip", EXTERNAL_IP];
/// Flags that servers and agents name differently, with the server's name first.
const SYNONYMS: [[&str; 2]; 2] = [["name", "node-name"], ["join", "server"]];
pub const EXTERNAL_IP: &str = "node-external-ip";

/// The flags of both roles.
fn all_flags() -> Command {
    let server = Role::Server.command();
    let agent = Role::Agent.command();
    let agent_only = agent.get_arguments().filter(|arg| ["node_name", "cgroup"].contains(&arg.get_id().as_str()));
    let command = Command::new("host").args(server.get_arguments().chain(agent_only).cloned());

    // The workstation's variables are not the hosts', except for the keys of a bucket, which must not be typed.
    let command = command.mut_args(|arg| if arg.get_id().as_str().starts_with("s3_") { arg } else { arg.env(None) });
    settings::optional(command).no_binary_name(true).disable_help_flag(true)
}

/// The flags of `skiff install` that apply to every host.
#[derive(Debug)]
pub struct InstallFlags(ArgMatches);

impl clap::Args for InstallFlags {
    fn augment_args(command: Command) -> Command {
        let help = "YAML file on this machine with a key for each flag";
        let flags = all_flags().mut_arg("config", |arg| arg.help(help));
        command.args(flags.get_arguments().map(|arg| {
            let is_listed = arg.get_long().is_some_and(|name| LISTED_FLAGS.contains(&name));
            arg.clone().hide(!is_listed).help_heading("Flags of `skiff install`, which are all accepted")
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for InstallFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(InstallFlags(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = matches.clone();
        Ok(())
    }
}

/// A host and its settings, which have the names of a server's flags.
#[derive(Clone, Debug)]
pub struct Target {
    pub destination: Destination,
    /// Includes those that all hosts share.
    pub keys: Keys,
    own_keys: Vec<String>,
}

impl Target {
    /// Parses `HOST[,FLAG[=VALUE]]...` arguments.
    pub fn parse_all(arguments: &[String], flags: &InstallFlags) -> anyhow::Result<Vec<Target>> {
        let shared = read_keys(&flags.0)?;
        if let Some(flag) = OWN_FLAGS.iter().find(|flag| arguments.len() > 1 && shared.contains_key(flag)) {
            bail!("--{flag} cannot be the same on all hosts; write HOST,{flag}=VALUE for each host that needs it");
        }
        ensure!(!shared.contains_key("join"), "--join is set by this command; to override it, write HOST,join=ADDRESS");

        arguments.iter().map(|argument| Target::parse(argument, &shared)).collect()
    }

    fn parse(argument: &str, shared: &Keys) -> anyhow::Result<Target> {
        // No argument contains NUL, so it can stand for a comma within a value.
        let escaped = argument.replace(",,", "\0");
        let mut parts = escaped.split(',').map(|part| part.replace('\0', ","));
        let destination = Destination::parse(&parts.next().unwrap_or_default())?;

        let flags = parts.map(|part| format!("--{}", part.trim_start_matches("--")));
        let matches = all_flags().try_get_matches_from(flags).map_err(|error| anyhow!(config_file::first_line(&error)));
        let own = matches.and_then(|matches| read_keys(&matches)).with_context(|| {
            format!("{}: a host is followed by flags of `skiff install`, as in HOST,name=a1", destination.label)
        })?;

        let mut keys = shared.clone();
        for (key, value) in &own {
            let merged = match (keys.get(key), value) {
                (Some(Value::Array(first)), Value::Array(second)) => [&first[..], second].concat().into(),
                _ => value.clone(),
            };
            keys.insert(key.clone(), merged);
        }
        Ok(Target { destination, keys, own_keys: own.keys().cloned().collect() })
    }

    /// The settings for a role. An agent does not get the shared flags that only servers have.
    pub fn keys_for(&self, role: Role, has_servers: bool) -> anyhow::Result<Keys> {
        let command = role.command();
        let mut keys = Keys::new();

        for (key, value) in &self.keys {
            let name = key_name(key, role);
            if command.get_arguments().any(|arg| arg.get_long() == Some(name)) {
                keys.insert(name.into(), value.clone());
            } else if self.own_keys.contains(key) || (role == Role::Agent && !has_servers) {
                bail!("`skiff install {}` has no flag --{key}; omit it, or give the host the other role", role.name());
            }
        }
        Ok(keys)
    }
}

/// A role's name for a flag.
pub fn key_name(key: &str, role: Role) -> &str {
    let names = SYNONYMS.iter().find(|names| names.contains(&key));
    names.map_or(key, |[server, agent]| if role == Role::Server { server } else { agent })
}

/// The first value of a key.
pub fn first(keys: &Keys, key: &str) -> Option<String> {
    texts(keys.get(key)?).into_iter().next()
}

fn read_keys(matches: &ArgMatches) -> anyhow::Result<Keys> {
    let command = all_flags();
    let typed = config_file::keys(&command, matches)?;

    // Only a relative path differs from its key, which has this machine's working directory.
    for arg in command.get_arguments().filter(|arg| arg.get_id() != "config") {
        let key = arg.get_long().unwrap_or_default();
        let raw_values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        for (raw, value) in raw_values.zip(typed.get(key).map(texts).unwrap_or_default()) {
            let raw = raw.to_string_lossy();
            let is_absolute = raw.starts_with('/') || raw.contains("=/");
            ensure!(is_absolute || raw == value, "--{key} names a path on the hosts, so it must be absolute");
        }
    }

    let mut keys = given_keys(Role::Server, matches)?;
    keys.extend(typed.get("cgroup").map(|cgroup| ("cgroup".to_owned(), cgroup.clone())));
    keys.extend(typed.get("node-name").map(|name| ("name".to_owned(), name.clone())));
    ensure!(!keys.contains_key("token"), "--token is not needed, because this command creates its own tokens");
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn keys(flags: &str, hosts: &str, role: Role, has_servers: bool) -> Result<Value, String> {
        let flags = InstallFlags(all_flags().get_matches_from(flags.split_whitespace()));
        let hosts: Vec<_> = hosts.split('|').map(String::from).collect();
        let keys = Target::parse_all(&hosts, &flags).and_then(|targets| targets[0].keys_for(role, has_servers));
        keys.map(Value::Object).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn a_host_gets_the_shared_flags_of_its_role_and_its_own() {
        let flags = "--virtual-ip 192.0.2.9 --max-pods 5 --node-label a=b";
        let hosts = "h1,name=n1,max-pods=6,node-label=c=d,system-reserved=cpu=1,,memory=1Gi,no-peer-probes|h2";
        let mut expected = json!({"max-pods": "6", "node-label": ["a=b", "c=d"], "no-peer-probes": true,
            "system-reserved": "cpu=1,memory=1Gi"});

        let mut agent = expected.clone();
        agent["node-name"] = "n1".into();
        assert_eq!(keys(flags, hosts, Role::Agent, true), Ok(agent));

        expected["name"] = "n1".into();
        expected["virtual-ip"] = "192.0.2.9".into();
        assert_eq!(keys(flags, hosts, Role::Server, true), Ok(expected));
    }

    #[test]
    fn flags_that_cannot_apply_are_rejected() {
        for (flags, hosts, expected) in [
            ("--name a", "h1|h2", "write HOST,name=VALUE"),
            ("--node-ip 192.0.2.1", "h1|h2", "write HOST,node-ip=VALUE"),
            ("--token K", "h1", "creates its own tokens"),
            ("--join h0", "h1", "HOST,join=ADDRESS"),
            ("--data-dir data", "h1", "must be absolute"),
            ("--registry-ca r:1=ca.crt", "h1", "must be absolute"),
            ("--virtual-ip 192.0.2.9", "h1", "no flag --virtual-ip"),
            ("", "h1,no-agent", "no flag --no-agent"),
            ("", "h1,h2", "unexpected argument '--h2'"),
            ("", "h1,max-pods=many", "invalid value 'many'"),
        ] {
            let error = keys(flags, hosts, Role::Agent, false).unwrap_err();
            assert!(error.contains(expected), "{flags} {hosts}: {error}");
        }
    }
}
