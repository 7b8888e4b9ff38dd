//! Commands accept or redirect what kubectl's users type.

use skiff_cluster::kubectl_habits::*;
use std::ffi::OsString;

#[test]
fn only_verbs_that_skiff_lacks_point_to_kubectl() {
    let root = crate::cli::command();
    assert!(KUBECTL_VERBS.iter().all(|(verb, _)| root.find_subcommand(verb).is_none()));

    let error = |line: &str| redirect(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
    for line in ["skiff top pods", "skiff help top"] {
        assert!(error(line).unwrap().contains("`kubectl top`"), "{line}");
    }
    for line in ["skiff", "skiff help", "skiff get events", "skiff compose cp", "skiff stop top"] {
        assert_eq!(error(line), None, "{line}");
    }
}

#[test]
fn listings_take_all_namespaces_and_durations_take_units() {
    let parses = |line: &str| crate::cli::command().try_get_matches_from(line.split(' ')).map(drop);
    let listings = CLUSTER_WIDE.iter().chain(&["get pods", "describe pods", "volume list", "token ls"]);
    for line in listings.map(|path| format!("skiff {path} -A")) {
        parses(&line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
    assert!(parses("skiff volume ls -A -n shop").is_err());

    for flag in [
        "timeline --since",
        "compose logs --since",
        "compose up --wait-timeout",
        "apply -f x --timeout",
        "delete pod x --timeout",
        "install server --timeout",
        "server --backup-interval",
        "server --authentication-token-webhook-cache-ttl",
        "agent --volume-trash-retention",
        "agent --eviction-pressure-transition-period",
    ] {
        let rejected = parses(&format!("skiff {flag} 1d")).err();
        assert!(rejected.is_none_or(|error| error.kind() != clap::error::ErrorKind::ValueValidation), "{flag}");
    }
}
