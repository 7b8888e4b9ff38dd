//! Security tests: every row of `docs/reference/security.md`, run against a real cluster with that credential or with
//! none. Each attack must fail, and is paired with an action that the same credential may perform, so that a
//! cluster that denies everything does not pass.
//!
//! The attacks of one kind of attacker share a test, because they share a cluster.

mod anonymous;
mod container;
mod credentials;
mod images;
mod impersonation;
#[path = "../scenarios/json.rs"]
mod json;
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

use anyhow::Context as _;
use local::{Local, Shape};
use skiff_test_support::require_root;

/// One server and two agents: a node to compromise, and another one.
const CLUSTER: Shape = Shape { servers: 1, agents: 2, has_default_timeouts: false };

type Attack = fn(&Local) -> anyhow::Result<()>;

fn on_cluster(attacks: Attack) -> anyhow::Result<()> {
    require_root();
    skiff_identity::install_crypto();

    CLUSTER.run(attacks)
}

#[test]
#[ignore = "needs root"]
fn an_anonymous_client() -> anyhow::Result<()> {
    on_cluster(|local| {
        anonymous::sees_health_only(local).context("can read only health endpoints")?;
        anonymous::may_only_join(local).context("gRPC allows only size-limited joins")?;
        anonymous::stalled_joins_are_limited(local).context("stalled join requests are limited")?;
        anonymous::writes_no_metrics(local).context("request data stays out of metrics")?;
        slow_clients::slow_and_huge(local).context("slow and oversized headers are limited")
    })
}

#[test]
#[ignore = "needs root"]
fn a_user() -> anyhow::Result<()> {
    on_cluster(|local| {
        impersonation::without_permission(local).context("cannot impersonate without permission")?;
        impersonation::with_limited_permission(local).context("can impersonate only permitted identities")?;
        users::a_watch_of_one_name(local).context("resourceNames also restricts watches")?;
        users::audiences(local).context("a token for another audience is rejected")?;
        users::creating(local).context("writing a missing object needs create permission")?;
        users::encryption_keys(local).context("only administrators can access encryption keys")?;
        users::timeline(local).context("the timeline shows only their namespace")?;
        users::granting(local).context("cannot grant permissions they lack")?;
        users::kept_tokens(local).context("deleting a token's Secret revokes it")
    })
}

#[test]
#[ignore = "needs root and busybox"]
fn a_stolen_node() -> anyhow::Result<()> {
    on_cluster(|local| {
        busybox::image(local)?;

        node::requests(local).context("API requests are restricted")?;
        node::session(local).context("its session is restricted")?;
        node::removed(local).context("loses access after removal")
    })
}

#[test]
#[ignore = "needs root and busybox"]
fn a_local_user_or_a_workload() -> anyhow::Result<()> {
    on_cluster(|local| {
        busybox::image(local)?;

        local_user::reads_nothing(local).context("a local user: cannot read keys, Secrets or images")?;
        local_user::sees_no_token(local).context("a local user: sees no token in process arguments")?;
        images::hostile_names(local).context("an archive: path traversal is blocked")?;
        objects::huge_numbers(local).context("an object: huge numbers do not crash controllers")?;
        objects::unknown_owners(local).context("an object: is retained if its owner kind is unknown")?;
        objects::planted(local).context("an object: Secret data stays out of logs, events and arguments")?;
        container::stays_inside(local).context("a container: cannot escape isolation")
    })
}

#[test]
#[ignore = "needs root"]
fn a_stolen_server() -> anyhow::Result<()> {
    require_root();
    skiff_identity::install_crypto();

    server::removed().context("loses access after removal")
}
