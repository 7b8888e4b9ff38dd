//! Security tests: every row of `docs/reference/security.md`, run against a real cluster with that credential or with
//! none. Each test is an attack that must fail, paired with an action that the same credential may perform, so that a
//! cluster that denies everything does not pass.

mod anonymous;
mod container;
mod credentials;
mod images;
mod impersonation;
mod local_user;
mod node;
mod objects;
mod server;
mod slow_clients;
mod users;

#[allow(dead_code, reason = "shared with the scenarios; only partly used here")]
#[path = "../scenarios/busybox.rs"]
mod busybox;
#[allow(dead_code, reason = "shared with the scenarios; only partly used here")]
#[path = "../scenarios/idle.rs"]
mod idle;
#[allow(dead_code, reason = "shared with the scenarios; only partly used here")]
#[path = "../scenarios/local.rs"]
mod local;
#[allow(dead_code, reason = "shared with the scenarios; only partly used here")]
#[path = "../scenarios/pods.rs"]
mod pods;

use libtest_mimic::{Arguments, Failed, Trial};
use local::{Local, Shared};

/// One server and two agents: a node to compromise, and another one.
static CLUSTER: Shared = Shared::new("attacks", 1, 2);

type Attack = fn(&Local) -> anyhow::Result<()>;

const ATTACKS: &[(&str, Attack)] = &[
    ("anonymous: can read only health endpoints", anonymous::sees_health_only),
    ("anonymous: gRPC allows only size-limited joins", anonymous::may_only_join),
    ("anonymous: stalled join requests are limited", anonymous::stalled_joins_are_limited),
    ("anonymous: request data stays out of metrics", anonymous::writes_no_metrics),
    ("anonymous: slow and oversized headers are limited", slow_clients::slow_and_huge),
    ("a user: cannot impersonate without permission", impersonation::without_permission),
    ("a user: can impersonate only permitted identities", impersonation::with_limited_permission),
    ("a user: resourceNames also restricts watches", users::a_watch_of_one_name),
    ("a user: a token for another audience is rejected", users::audiences),
    ("a user: writing a missing object needs create permission", users::creating),
    ("a user: only administrators can access encryption keys", users::encryption_keys),
    ("a user: the timeline shows only their namespace", users::timeline),
    ("a user: cannot grant permissions they lack", users::granting),
    ("a user: deleting a token's Secret revokes it", users::kept_tokens),
    ("a stolen node: API requests are restricted", node::requests),
    ("a stolen node: its session is restricted", node::session),
    ("a stolen node: loses access after removal", node::removed),
    ("a local user: cannot read keys, Secrets or images", local_user::reads_nothing),
    ("a local user: sees no token in process arguments", local_user::sees_no_token),
    ("an archive: path traversal is blocked", images::hostile_names),
    ("an object: huge numbers do not crash controllers", objects::huge_numbers),
    ("an object: is retained if its owner kind is unknown", objects::unknown_owners),
    ("an object: Secret data stays out of logs, events and arguments", objects::planted),
];

/// Attacks that need an image with real programs.
const WITH_PROGRAMS: &[(&str, Attack)] = &[("a container: cannot escape isolation", container::stays_inside)];

fn main() {
    skiff_identity::install_crypto();
    let root = nix::unistd::geteuid().is_root();
    if !root {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "the attack tests need root to create namespaces");
        eprintln!("ignored: the attack tests need root to create namespaces");
    }
    let trial = |(name, attack): &(&str, Attack)| {
        let attack = *attack;
        Trial::test(*name, move || CLUSTER.with(attack).map_err(|e| Failed::from(format!("{e:#}"))))
            .with_ignored_flag(!root)
    };
    let programs = root && busybox::is_available();
    let mut trials: Vec<Trial> = ATTACKS.iter().map(trial).collect();
    trials.extend(WITH_PROGRAMS.iter().map(|attack| trial(attack).with_ignored_flag(!programs)));
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(1);
    let stolen_server = || server::removed().map_err(|e| Failed::from(format!("{e:#}")));
    trials.push(Trial::test("a stolen server: loses access after removal", stolen_server).with_ignored_flag(!root));
    let conclusion = libtest_mimic::run(&arguments, trials);
    CLUSTER.end();
    conclusion.exit();
}
