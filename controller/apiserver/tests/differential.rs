//! Sends generated requests to this API server and to a real kube-apiserver, and compares the responses.
//!
//! This file starts our server; `differential/compare.py` does the rest and lists the environment variables.

use libtest_mimic::{Arguments, Failed, Trial};
use skiff_apiserver::node::NoNodes;
use skiff_apiserver::{ApiServer, Config, TokenSigner};
use std::net::SocketAddr;
use std::sync::Arc;

const TOKEN: &str = "differential";

fn main() {
    let missing =
        ["SKIFF_LONG", "SKIFF_KUBERNETES", "SKIFF_PYTHON"].into_iter().find(|name| std::env::var_os(name).is_none());
    if let Some(name) = missing {
        eprintln!("differential test: ignored: {name} is not set; run tests/run --long differential");
    }
    let trial = Trial::test("responses_match_kube_apiserver", compare).with_ignored_flag(missing.is_some());
    libtest_mimic::run(&Arguments::from_args(), vec![trial]).exit();
}

fn compare() -> Result<(), Failed> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let address = runtime.block_on(start())?;
    let status = std::process::Command::new(std::env::var("SKIFF_PYTHON")?)
        .args(["-B", "tests/differential/compare.py", &address.port().to_string(), TOKEN])
        .status()?;
    if status.success() { Ok(()) } else { Err(format!("compare.py failed ({status}); see its report above").into()) }
}

/// Starts an API server with an empty store and no controllers.
async fn start() -> anyhow::Result<SocketAddr> {
    let dir = skiff_test_support::temp_dir("tokens");
    let tokens = dir.path().join("tokens.csv");
    std::fs::write(&tokens, format!("{TOKEN},admin,admin,system:masters\n"))?;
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
