//! In a project's folder, Docker's verbs point to `skiff compose`.

use skiff_cluster::docker_habits::*;
use skiff_cluster::help::find;
use std::ffi::OsString;

#[test]
fn each_hint_names_a_command() {
    let root = crate::cli::command();
    for verb in COMPOSE_VERBS {
        assert!(find(&root, &format!("compose {verb}")).is_some(), "{verb}");
    }
}

#[test]
fn only_a_likely_mistake_gets_a_hint() {
    for (line, expected) in [
        ("skiff ps -a", Some("ps")),
        ("skiff down", Some("down")),
        ("skiff up -d", Some("up")),
        ("skiff restart web", Some("restart")),
        ("skiff logs -f web", Some("logs")),
        ("skiff exec web -- head -n 1 file", Some("exec")),
        ("skiff logs -n shop deployment/web", None),
        ("skiff exec --namespace=shop web-0 -- ls", None),
        ("skiff compose ps", None),
        ("skiff container ps", None),
        ("skiff build .", None),
        ("skiff", None),
    ] {
        let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
        let hint = hint(&arguments);

        let verb = hint.as_deref().map(|hint| hint.rsplit(' ').next().unwrap().trim_end_matches('`'));
        assert_eq!(verb, expected, "{line}");
    }
}
