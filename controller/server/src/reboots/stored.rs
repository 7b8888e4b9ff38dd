//! The latest run in the store. Its key is outside the API's, so only administrators reach it.

use crate::ServerState;
use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use skiff_routes::reboot::{Run, Step, Stop};
use skiff_store::{Compare, KeyRange, Op, RangeRequest, Revision, Txn};

const KEY: &str = "/skiff/cluster/reboot";
const LATER_RELEASE: &str = "the state of reboots is from a later release; upgrade this server";

/// Returns the run with the revision of its last change, which is 0 if there has been none.
pub async fn read(server: &ServerState) -> Result<(Option<Run>, Revision)> {
    let request = RangeRequest { range: KeyRange::key(KEY), ..Default::default() };
    let found = server.store.range(request).await.context("reading the state of reboots")?.kvs.pop();
    let Some(found) = found else { return Ok((None, 0)) };

    let run: Run = skiff_json::from_slice(&found.value).context(LATER_RELEASE)?;
    ensure!(run.machines.iter().all(|machine| machine.step != Step::Unknown), LATER_RELEASE);
    Ok((Some(run), found.mod_revision))
}

/// Returns false if the run has changed since `revision`. Fails in another term than `term`.
pub async fn write(server: &ServerState, run: &Run, revision: Revision, term: Option<u64>) -> Result<bool> {
    let put = Txn::of(Op::put(KEY, skiff_json::to_vec(run)?));
    let txn = Txn { compare: vec![Compare::mod_revision(KEY, revision)], fence: term, ..put };

    Ok(server.store.txn(txn).await.context("storing the state of reboots")?.succeeded)
}

/// A run in a backup may have been cancelled since, and a cluster that is being repaired needs no reboots.
pub(crate) async fn stop_after_restore(server: &ServerState) -> Result<()> {
    loop {
        let (run, revision) = read(server).await?;
        let Some(run) = run.filter(|run| !run.is_over) else { return Ok(()) };

        let stop = Stop {
            since: Timestamp::now(),
            summary: "the cluster was restored or recovered".into(),
            detail: "the run is from before that".into(),
        };
        if write(server, &Run { stop: Some(stop), ..run }, revision, None).await? {
            return Ok(());
        }
    }
}
