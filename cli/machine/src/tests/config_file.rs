//! The configuration file becomes flags of the server and the agent.

use skiff_operations::service::config_file::*;

fn convert(line: &str, file: &str) -> Result<String, String> {
    let root = crate::cli::command();
    let matches = root.clone().get_matches_from(line.split(' '));
    let (name, given) = matches.subcommand().unwrap();
    flags(&root, name, file.as_bytes(), given).map(|flags| flags.join(" ")).map_err(|error| format!("{error:#}"))
}

#[test]
fn converts_keys_to_flags() {
    for (file, expected) in [
        ("", ""),
        ("# only a comment\n", ""),
        ("---\nname: s1\nmax-pods: 50\n", "--name=s1 --max-pods=50"),
        ("\u{feff}name: s1\r\nno-agent: yes\r\nno-anonymous: false\r\n", "--name=s1 --no-agent"),
        ("tls-san: a", "--tls-san=a"),
        ("tls-san:\n  - a\n  - 192.0.2.1", "--tls-san=a --tls-san=192.0.2.1"),
        ("tls-san: []", ""),
        ("encrypt-resources: []", "--encrypt-resources="),
        ("seal: configmaps", "--encrypt-resources=configmaps"),
        ("cluster-cidr: [10.1.0.0/16, 'fd00::/56']", "--cluster-cidr=10.1.0.0/16,fd00::/56"),
        ("name: --no-agent", "--name=--no-agent"),
        (r#"{"name": "s1"}"#, "--name=s1"),
    ] {
        assert_eq!(convert("skiff server", file).as_deref(), Ok(expected), "{file:?}");
    }
}

#[test]
fn the_command_line_replaces_a_key() {
    let flags = convert("skiff server --name s2 --tls-san c", "name: s1\ntls-san: [a, b]\npeer-port: 1");
    assert_eq!(flags.as_deref(), Ok("--peer-port=1"));
}

#[test]
fn errors_name_the_line_and_the_fix() {
    for (file, expected) in [
        ("name: s1\ndata_dir: /d", "line 2: data_dir: unknown key; the nearest valid one is `data-dir`"),
        ("tlsSan: a", "`tls-san`"),
        ("config: other.yaml", "unknown key"),
        ("node-name: a", "line 1: node-name: this key is for `skiff agent`"),
        ("\r\n\r\nmax-pods: many\r\n", "line 3: max-pods: invalid value 'many'"),
        ("overlay: gre", "possible values: auto"),
        ("no-agent: sometimes", "expected true or false"),
        ("name: no", "put it in quotes"),
        ("name: 1.10", "put it in quotes"),
        ("oidc-client-id: 123456789012345678901", "put it in quotes"),
        ("name:", "the value is missing"),
        ("name: [a, b]", "not a nested list or map"),
        ("name: a\nname: b", "line 2"),
        ("--name s1", "expected lines such as"),
    ] {
        let error = convert("skiff server", file).unwrap_err();
        assert!(error.contains(expected), "{file:?}: {error}");
    }

    assert!(!convert("skiff server", "token: Ksecret\nname: [").unwrap_err().contains("Ksecret"));
}

#[test]
fn every_comma_list_is_a_flag() {
    let root = crate::cli::command();
    for id in COMMA_LISTS {
        assert!(root.find_subcommand("server").unwrap().get_arguments().any(|arg| arg.get_id() == id), "{id}");
    }
}
