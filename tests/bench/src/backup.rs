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
    let mut baseline_writes = Samples::default();
    let mut writes_during_backup = Samples::default();
    let mut backups = Samples::default();
    let mut restores = Samples::default();
    let mut connection = server.api.open_connection().await?;
    let mut backup_cpu = Duration::ZERO;

    for _ in 0..runs {
        let start = Instant::now();
        let cpu_before = server.used()?.cpu_time;
        let backup = skiff(&["create", "--force", "--kubeconfig"], &kubeconfig, &file);
        write_during(&mut connection, &mut writes_during_backup, backup).await?;
        let elapsed = start.elapsed();
        let cpu_after_backup = server.used()?.cpu_time;
        backups.add(elapsed);

        write_during(&mut connection, &mut baseline_writes, async {
            tokio::time::sleep(elapsed).await;
            Ok(())
        })
        .await?;
        backup_cpu += (cpu_after_backup - cpu_before).saturating_sub(server.used()?.cpu_time - cpu_after_backup);
    }

    for run in 0..runs {
        let start = Instant::now();
        let restored = dir.join(format!("restored-{run}"));
        skiff(&["restore", "--data-dir"], &restored, &file).await?;
        let _serving = BenchServer::start(&restored).await?;
        restores.add(start.elapsed());
    }

    table.times("write", &baseline_writes);
    table.times("write during a backup", &writes_during_backup);
    table.times(&format!("backup of {OBJECTS} objects"), &backups);
    table.times("restore until the API serves", &restores);
    table.once(
        "server CPU per object backed up",
        format!("{:.1} µs", backup_cpu.as_secs_f64() * 1e6 / (runs * OBJECTS) as f64),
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

        let start = Instant::now();
        create(connection).await?;
        samples.add(start.elapsed());
    }
}

/// Runs `skiff backup ARGS PATH FILE`.
async fn skiff(args: &[&str], path: &Path, file: &Path) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new(skiff_base::process::binary()?);
    let output = command.arg("backup").args(args).args([path, file]).output().await?;
    ensure!(output.status.success(), "skiff backup {}: {}", args[0], String::from_utf8_lossy(&output.stderr));
    Ok(())
}
