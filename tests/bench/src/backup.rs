//! Measures write latency with and without a running backup, and the time to restore that backup.

use super::fixture::folder;
use super::samples::{ResultTable, Samples};
use super::server::BenchServer;
use anyhow::ensure;
use skiff_client::{Api, ApiConnection};
use skiff_json::json;
use std::path::Path;
use std::time::{Duration, Instant};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const OBJECTS: usize = 100_000;
const LOADERS: usize = 16;
/// The pause between the measured writes.
const PAUSE: Duration = Duration::from_millis(1);

pub async fn measure(runs: usize, table: &mut ResultTable) -> anyhow::Result<()> {
    let dir = folder("backup");
    let server = BenchServer::start(&dir).await?;
    futures_util::future::try_join_all((0..LOADERS).map(|_| load(&server.api))).await?;
    let file = dir.join("backup");
    let kubeconfig = server.files()?.admin_kubeconfig();
    let [mut alone, mut beside, mut backups, mut restores] = [(); 4].map(|()| Samples::default());
    let mut connection = server.api.open_connection().await?;
    let mut cpu = Duration::ZERO;
    for _ in 0..runs {
        let begun = Instant::now();
        let before = server.used()?.cpu_time;
        let backup = skiff(&["create", "--force", "--kubeconfig"], &kubeconfig, &file);
        write_during(&mut connection, &mut beside, backup).await?;
        let took = begun.elapsed();
        let between = server.used()?.cpu_time;
        backups.add(took);
        write_during(&mut connection, &mut alone, async {
            tokio::time::sleep(took).await;
            Ok(())
        })
        .await?;
        cpu += (between - before).saturating_sub(server.used()?.cpu_time - between);
    }
    for run in 0..runs {
        let begun = Instant::now();
        let restored = dir.join(format!("restored-{run}"));
        skiff(&["restore", "--data-dir"], &restored, &file).await?;
        let _serving = BenchServer::start(&restored).await?;
        restores.add(begun.elapsed());
    }
    table.times("write", &alone);
    table.times("write during a backup", &beside);
    table.times(&format!("backup of {OBJECTS} objects"), &backups);
    table.times("restore until the API serves", &restores);
    table.once(
        "server CPU per object backed up",
        format!("{:.1} µs", cpu.as_secs_f64() * 1e6 / (runs * OBJECTS) as f64),
    );
    table.once("backup size", format!("{:.1} MB", file.metadata()?.len() as f64 / 1e6));
    Ok(())
}

async fn load(api: &Api) -> anyhow::Result<()> {
    let mut connection = api.open_connection().await?;
    for _ in 0..OBJECTS / LOADERS {
        create(&mut connection).await?;
    }
    Ok(())
}

/// Creates a ConfigMap with 512 random hex digits.
async fn create(connection: &mut ApiConnection) -> anyhow::Result<()> {
    let random = || format!("{:032x}", rand::random::<u128>());
    let data: String = (0..16).map(|_| random()).collect();
    let object =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": random()}, "data": {"key": data}});
    Ok(connection.fetch("POST", CONFIG_MAPS, "application/json", object.to_string().into()).await?)
}

async fn write_during(
    connection: &mut ApiConnection,
    samples: &mut Samples,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            biased;
            result = &mut work => return result,
            () = tokio::time::sleep(PAUSE) => {}
        }
        let begun = Instant::now();
        create(connection).await?;
        samples.add(begun.elapsed());
    }
}

/// Runs `skiff backup WORDS PATH FILE`.
async fn skiff(words: &[&str], path: &Path, file: &Path) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new(skiff_base::process::binary()?);
    let done = command.arg("backup").args(words).args([path, file]).output().await?;
    ensure!(done.status.success(), "skiff backup {}: {}", words[0], String::from_utf8_lossy(&done.stderr));
    Ok(())
}
