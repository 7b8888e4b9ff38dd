//! Replays requests recorded from a real Kubernetes API server, and compares the responses.
//!
//! The corpus is not in the repository; `SKIFF_GOLDEN` names its directory, and the test is ignored without it. The
//! score is printed by topic and scenario. A scenario in `golden-passing.txt` must pass completely, and every other one
//! must be in `golden-differing.txt` with a reason.
//!
//! `SKIFF_GOLDEN_ONLY=topic[/scenario]` replays a subset, `SKIFF_GOLDEN_VERBOSE=1` prints differences,
//! `SKIFF_GOLDEN_STRICT=1` compares managed fields everywhere, `SKIFF_GOLDEN_PROSE=1` compares table column
//! descriptions, and `SKIFF_GOLDEN_ACCEPT=1` writes the list of passing scenarios.

#[path = "golden/corpus.rs"]
mod corpus;
#[path = "golden/published.rs"]
mod published;
#[path = "golden/replay.rs"]
mod replay;
#[path = "golden/score.rs"]
mod score;
#[path = "golden/unify.rs"]
mod unify;

use libtest_mimic::{Arguments, Failed, Trial};
use skiff_apiserver::node::NoNodes;
use skiff_apiserver::{ApiServer, Config, TokenSigner};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const TOKENS: &str = "golden-admin,admin,admin-uid,\"system:masters\"\n\
                      golden-alice,alice,alice-uid,\"devs\"\n\
                      golden-bob,bob,bob-uid\n";

fn main() {
    let arguments = Arguments::from_args();
    let folder = std::env::var_os("SKIFF_GOLDEN").map(PathBuf::from);
    let reason = match &folder {
        None => Some("SKIFF_GOLDEN does not name the folder of the corpus"),
        Some(folder) if !folder.is_dir() => Some("the folder that SKIFF_GOLDEN names is not there"),
        Some(_) => None,
    };
    if let Some(reason) = reason {
        eprintln!("golden replay: ignored: {reason}");
    }
    // In a full test run, a missing corpus is a failure.
    let is_known = std::env::var_os("SKIFF_WITHOUT_RECORDINGS").is_some();
    let ignored = reason.is_some() && (is_known || std::env::var("CI").as_deref() != Ok("true"));
    let documents = folder.as_ref().and_then(|f| f.parent()).map(|f| f.join("openapi-v3")).filter(|f| f.is_dir());
    let undocumented = ignored && documents.is_none();
    let marks = Trial::test("published fields merge and are owned as upstream's", move || {
        published::compare(&documents.ok_or("no documents")?)
    });
    let replay =
        Trial::test("recorded requests get the recorded responses", move || replay_all(&folder.ok_or("no corpus")?));
    let unify = Trial::test("placeholders bind once", || {
        unify::check_binding();
        Ok(())
    });
    libtest_mimic::run(
        &arguments,
        vec![unify, marks.with_ignored_flag(undocumented), replay.with_ignored_flag(ignored)],
    )
    .exit();
}

/// Starts an API server with an empty store, and no controllers or scheduler.
async fn start() -> anyhow::Result<SocketAddr> {
    let dir = skiff_test_support::temp_dir("tokens");
    let tokens = dir.path().join("tokens.csv");
    std::fs::write(&tokens, TOKENS)?;
    let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
    config.token_file = Some(tokens.clone());
    config.service_cidr = "10.96.0.0/16".parse().map_err(anyhow::Error::msg)?;
    config.controllers = false;
    let server = ApiServer::new(config, skiff_store::Store::in_memory().await, Arc::new(NoNodes))?;
    server.ready().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move { server.serve(listener, None, Default::default()).await });
    Ok(address)
}

fn replay_all(folder: &Path) -> Result<(), Failed> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let passed = runtime.block_on(async {
        let address = start().await?;
        anyhow::Ok(score::score(address, folder, "api").await?.1)
    })?;
    let list = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden-passing.txt");
    if std::env::var_os("SKIFF_GOLDEN_ACCEPT").is_some() {
        let text: String = passed.0.iter().map(|name| format!("{name}\n")).collect();
        std::fs::write(&list, text)?;
        return Ok(());
    }
    let expected = std::fs::read_to_string(&list).unwrap_or_default();
    let lost: Vec<&str> = expected.lines().filter(|n| passed.1.contains(*n) && !passed.0.contains(*n)).collect();
    if !lost.is_empty() {
        return Err(format!("these scenarios passed before: {}", lost.join(", ")).into());
    }
    let explained: Vec<&str> =
        include_str!("golden-differing.txt").lines().filter_map(|l| l.split(": ").next()).collect();
    let is_listed = |name: &&String| expected.lines().any(|n| n == *name) || explained.contains(&name.as_str());
    let unlisted: Vec<&str> = passed.1.iter().filter(|name| !is_listed(name)).map(String::as_str).collect();
    match unlisted.is_empty() {
        true => Ok(()),
        false => Err(format!("neither passing nor explained: {}", unlisted.join(", ")).into()),
    }
}
