//! Tests of kubeconfig merging, addresses and credentials.

use super::files::{ConfigFile, Selected, read_list, select};
use super::server::Server;
use super::user::credentials;
use skiff_json::{Value, json};
use std::path::Path;

fn select_only(cluster: Value, user: Value, path: &Path) -> Selected {
    let config = json!({"clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": user}]});
    select(&[ConfigFile::parse(&config.to_string(), path).unwrap()], None).unwrap()
}

#[test]
fn the_first_file_that_defines_a_name_wins() {
    let files = [
        ("empty", ""),
        ("a", "current-context: ''\nclusters: [{name: c, cluster: {server: a}}]\nusers: null"),
        ("b", "current-context: 1\nclusters: [{name: c, cluster: {server: b}}]\nusers: [{name: u, user: {token: t}}]"),
        ("c", "current-context: two\ncontexts: [{name: 1, context: {cluster: c, user: u, namespace: shop}}]"),
        ("d", "contexts: [{name: two, context: {cluster: c}}, {name: bad, context: {cluster: x}}]"),
    ]
    .map(|(name, text)| ConfigFile::parse(text, Path::new(name)).unwrap());

    let check = |context: Option<&str>, expected: &str| {
        let found = select(&files, context).map_or_else(
            |error| error.to_string(),
            |selected| {
                format!(
                    "{} {} {}",
                    selected.cluster.value["server"], selected.user.value["token"], selected.context.value["namespace"]
                )
            },
        );
        assert!(found.ends_with(expected), "{found}");
    };

    check(None, r#""a" "t" "shop""#);
    check(Some("two"), r#""a" null null"#);
    check(Some("x"), r#"empty:a:b:c:d: --context is "x", but the contexts are: 1, two, bad"#);
    check(Some("bad"), r#"contexts["bad"].context.cluster is "x", but the clusters are: c, c"#);

    assert!(read_list(":/none/a:/none/b".as_ref()).is_err_and(|error| error.to_string().contains("/none/a")));
    assert_eq!(read_list("/none/a::/dev/null".as_ref()).unwrap().len(), 1);
}

#[test]
fn server_urls_split_into_host_and_prefix() {
    for (text, expected) in [
        ("https://a.example", "a.example:443"),
        ("a.example:6443", "a.example:6443"),
        ("HTTPS://[::1]:6443/ ", "[::1]:6443"),
        ("https://a.example/k8s/clusters/c-1/", "a.example:443/k8s/clusters/c-1"),
        ("https://a:x", r#"in the kubeconfig k: clusters["c"].cluster.server: the port is not a number up to 65535"#),
        ("", r#"in the kubeconfig k: clusters["c"].cluster.server: not set"#),
    ] {
        let server = Server::of(&select_only(json!({"server": text}), Value::Null, Path::new("k")).cluster);
        let found =
            server.map_or_else(|error| error.to_string(), |selected| format!("{}{}", selected.host, selected.prefix));
        assert_eq!(found, expected);
    }
}

#[test]
fn tokens_come_from_fields_files_and_plugins() {
    let root = skiff_test_support::temp_dir("kubeconfig");
    let dir = root.path();
    std::fs::write(dir.join("token"), b"\xff\xfef\0\r\0\n\0").unwrap();

    let check = |user: Value, expected: &str| {
        let selected = select_only(json!({"server": "here"}), user, &dir.join("k"));
        let found = credentials(&selected.user, &selected.cluster);
        let found = found.map_or_else(|error| error.to_string(), |found| format!("{:?}", found.token));
        assert!(found.contains(expected), "{found}");
    };

    check(json!({"client-key": "", "token": "t\n"}), r#"Some("t")"#);
    check(json!({"token": "old", "tokenFile": "token"}), r#"Some("f")"#);
    check(json!({"auth-provider": {"name": "oidc", "config": {"id-token": "i"}}}), r#"Some("i")"#);
    check(json!({}), "None");
    check(json!({"tokenFile": "gone"}), r#"/k: users["u"].user.tokenFile: reading "#);
    check(json!({"client-key-data": "DATA+OMITTED"}), "client-key-data: not PEM");
    check(json!({"username": "a"}), "username: not supported");

    let plugin = |script: &str| {
        json!({"exec": {"apiVersion": "v", "command": "sh", "args": ["-c", script], "provideClusterInfo": true,
            "interactiveMode": "Never", "env": [{"name": "T", "value": "e"}]}})
    };

    let script = r#"case $KUBERNETES_EXEC_INFO in *here*) echo "{apiVersion: v, status: {token: $T}}"; esac"#;
    check(plugin(script), r#"Some("e")"#);
    check(plugin("exit 3"), "user.exec: sh failed (exit status: 3)");
    check(plugin("echo secret"), "sh did not print an ExecCredential of v");
    check(json!({"exec": {"apiVersion": "v", "command": "./gone", "installHint": "get it"}}), "not installed\nget it");
}
