//! Golden tests: replays recordings of a real control plane (API server, controllers and scheduler, no kubelet).
//!
//! The corpus, rules and environment variables are those of the API server's replay
//! (`controller/apiserver/tests/golden.rs`); `SKIFF_GOLDEN` names the directory. Here this package's controllers and
//! scheduler run as well.

#[path = "../controller/apiserver/tests/golden/corpus.rs"]
mod corpus;
#[path = "../controller/apiserver/tests/golden/replay.rs"]
mod replay;
#[path = "../controller/apiserver/tests/golden/score.rs"]
mod score;
#[path = "../controller/apiserver/tests/golden/unify.rs"]
mod unify;

use skiff_apiserver::node::NoNodes;
use skiff_apiserver::{ApiServer, Config, TokenSigner};
use skiff_reconcile::Settings;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Minimum percentage of steps whose responses must match the recording.
const EXPECTED_PERCENT: usize = 90;
/// Scenarios with known differences, and their reasons. All others must pass completely.
const DIFFERING: &[(&str, &str)] = &[
    ("auth/bootstrap-roles", "there are roles for metrics and for the registry, which are built in"),
    (
        "controllers/deployment-scale-and-pause",
        "a Deployment that is being deleted shows the generation before as observed",
    ),
    ("controllers/statefulset", "a pod's pending-PVC message ends with the preemption result, not with `not found`"),
    ("controllers/quota", "a quota's version is another one than the recording binds"),
    ("controllers/scheduling", "events omit their object's version; PVC messages differ as for StatefulSets"),
    ("controllers/nodes", "the taints of a node that is cordoned and not ready are written in another order"),
];
const TOKENS: &str = "golden-admin,admin,admin-uid,\"system:masters\"\n\
                      golden-alice,alice,alice-uid,\"devs\"\n\
                      golden-bob,bob,bob-uid\n";

#[test]
#[ignore = "needs recordings of a reference API server in SKIFF_GOLDEN"]
fn recorded_control_plane() {
    let folder =
        PathBuf::from(std::env::var_os("SKIFF_GOLDEN").expect("SKIFF_GOLDEN names the folder of the recordings"));
    unify::check_binding();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let (good, all) = runtime.block_on(run(&folder)).expect("the replay");
    let whole = std::env::var_os("SKIFF_GOLDEN_ONLY").is_none();
    assert!(!whole || good * 100 >= all * EXPECTED_PERCENT, "{good} of {all} steps as recorded");
}

async fn run(folder: &Path) -> anyhow::Result<(usize, usize)> {
    let address = start().await?;
    let (steps, scenarios) = score::score(address, folder, "controllers").await?;
    let mut unexplained = &scenarios.1 - &scenarios.0;
    unexplained.retain(|name| DIFFERING.iter().all(|(known, _)| known != name));
    // A recording is one outcome of a race between its client and the controllers, so the mismatches vary between runs.
    if !unexplained.is_empty() {
        let (_, (passed, _)) = score::score(start().await?, folder, "controllers").await?;
        unexplained = &unexplained - &passed;
    }
    anyhow::ensure!(unexplained.is_empty(), "neither passing nor explained: {unexplained:?}");
    Ok(steps)
}

/// Starts a full control plane on an empty store.
async fn start() -> anyhow::Result<SocketAddr> {
    let dir = skiff_test_support::temp_dir("golden-controllers");
    let tokens = dir.path().join("tokens.csv");
    std::fs::write(&tokens, TOKENS)?;
    let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
    config.token_file = Some(tokens);
    config.service_cidr = "10.96.0.0/16".parse().map_err(anyhow::Error::msg)?;
    config.ca_pem = "".into();
    let server = ApiServer::new(config, skiff_store::Store::in_memory().await, Arc::new(NoNodes))?;
    server.ready().await;
    let settings = Settings {
        ca: "".into(),
        eviction_grace_ms: 1500,
        stateful_failover: Default::default(),
        event_ttl_seconds: 3600,
        balancer_pool: Vec::new(),
        virtual_ip: None,
        // Too small to allocate node CIDRs from, because the recorded controllers allocated none.
        pod_ranges: vec![skiff_reconcile::PodRange::of([10, 42, 0, 0], 25)],
    };
    tokio::spawn(skiff_server::run_without_agents(server.clone(), settings));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move { server.serve(listener, None, Default::default()).await });
    Ok(address)
}
