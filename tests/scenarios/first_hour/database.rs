//! Tests PostgreSQL with a PVC, a headless Service, a password with shell metacharacters, and rows loaded through `exec
//! -i`.

use super::software;
use crate::kubectl::Kubectl;
use crate::local::Local;
use anyhow::ensure;
use std::fmt::Write as _;

const ROWS: usize = 100_000;

pub fn postgres(local: &Local) -> anyhow::Result<()> {
    software::images(local)?;
    let k = Kubectl::newest(local, "database")?;
    k.run("create namespace database")?;
    local.file("postgres.yaml", include_str!("postgres.yaml"))?;
    k.run("apply -f postgres.yaml")?;
    k.expect_output("rollout status statefulset/postgres --timeout=60s", &["complete"])?;
    let password = k.run("exec postgres-0 -- printenv POSTGRES_PASSWORD")?;
    ensure!(password == "pa'ss word\n", "{password:?}");

    let mut rows = "create table t (n int, word text);\ncopy t from stdin;\n".to_owned();
    for n in 1..=ROWS {
        writeln!(rows, "{n}\tword {n}")?;
    }
    rows += "\\.\nselect 'sum', sum(n) from t;\n";
    let psql = "exec -i postgres-0 -- psql -U postgres -At -v ON_ERROR_STOP=1";

    let stdout = k.pipe(psql, &rows)?;
    ensure!(stdout == format!("CREATE TABLE\nCOPY {ROWS}\nsum|5000050000\n"), "{stdout}");
    let dump = k.run("exec postgres-0 -- pg_dump -U postgres")?;
    ensure!(dump.lines().filter(|line| line.contains("\tword ")).count() == ROWS, "{} bytes", dump.len());

    // Connect by name from another pod, with the password. The name resolves to the pod's address.
    let from = "run client --rm -i --quiet --restart=Never --image=scenarios.local/postgres:1";
    let overrides = r#"{"spec":{"containers":[{"name":"client","image":"scenarios.local/postgres:1","stdin":true,"stdinOnce":true,
        "command":["psql","-At"],"env":[{"name":"PGHOST","value":"postgres"},{"name":"PGUSER","value":"postgres"},
        {"name":"PGPASSWORD","valueFrom":{"secretKeyRef":{"name":"postgres","key":"password"}}}]}]}}"#;
    let stdout =
        k.pipe(&format!("{from} --overrides='{}'", overrides.replace('\n', " ")), "select count(*) from t;\n")?;
    ensure!(stdout == format!("{ROWS}\n"), "{stdout:?}");
    let address = k.run("get pod -l app=postgres -o jsonpath={.items[0].status.podIP}")?;
    let resolved = k.run("exec postgres-0 -- getent hosts postgres.database.svc.cluster.local")?;
    ensure!(resolved.starts_with(&format!("{address} ")), "{resolved:?} instead of {address}");

    // Shut down PID 1 with connections open. All data must be there after the restart.
    k.run("exec postgres-0 -- sh -c 'kill -INT 1'")?;
    let restarts = "get pod -l app=postgres -o jsonpath={.items[0].status.containerStatuses[0].restartCount}";
    k.until(restarts, |count| count == "1")?;
    k.expect_output("rollout status statefulset/postgres --timeout=60s", &["complete"])?;
    k.until("get pod -l app=postgres", |output| output.contains("1/1"))?;
    let stdout = k.pipe(psql, "select count(*) from t;\n")?;
    ensure!(stdout == format!("{ROWS}\n"), "{stdout:?}");

    // A replacement pod finds the data on the PVC.
    let uid = "get pod postgres-0 -o jsonpath={.metadata.uid}";
    let before = k.run(uid)?;
    k.run("delete pod postgres-0 --wait=false")?;
    k.until(uid, |now| now != before)?;
    k.expect_output("rollout status statefulset/postgres --timeout=60s", &["complete"])?;
    k.until("get pod -l app=postgres", |output| output.contains("1/1"))?;
    let stdout = k.pipe(psql, "select count(*) from t;\n")?;
    ensure!(stdout == format!("{ROWS}\n"), "{stdout:?}");
    k.run("delete namespace database --timeout=60s").map(drop)
}
