//! `skiff cluster` passes the flags of `skiff install` on to hosts, in the full binary and in the client alike.

use crate::service::settings::FLAGS;
use clap::FromArgMatches as _;
use skiff_json::{Value, json};
use skiff_operations::hosts::targets::{InstallFlags, Target};
use skiff_operations::service::layout::Role;
use skiff_operations::service::outline;

fn keys(flags: &str, hosts: &str, role: Role, has_servers: bool) -> Result<Value, String> {
    let hosts: Vec<_> = hosts.split('|').map(String::from).collect();
    let [full, client] = [FLAGS, outline::FLAGS].map(|service| {
        let command = InstallFlags::define(clap::Command::new("create").no_binary_name(true), service);
        let flags = InstallFlags::from_arg_matches(&command.get_matches_from(flags.split_whitespace())).unwrap();
        let keys =
            Target::parse_all(&hosts, &flags, service).and_then(|targets| targets[0].keys_for(role, has_servers));
        keys.map(Value::Object).map_err(|error| format!("{error:#}"))
    });

    // The client leaves the check of a value to the host.
    if !full.as_ref().is_err_and(|error| error.contains("invalid value")) {
        assert_eq!(client, full);
    }
    full
}

/// To update the outline, run this test with `SKIFF_BLESS=1`.
#[test]
fn the_clients_outline_of_the_flags_is_current() {
    let expected = outline::generate(FLAGS).unwrap();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../operations/src/service/outline.jsonl");
    if std::env::var_os("SKIFF_BLESS").is_some() {
        std::fs::write(path, &expected).unwrap();
    }

    let is_current = std::fs::read_to_string(path).unwrap() == expected;
    assert!(is_current, "{path} is out of date; run `SKIFF_BLESS=1 cargo test -p skiff-machine`");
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
