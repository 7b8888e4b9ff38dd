//! Has nodes run the probes that the evaluation has planned. One node's success is enough.

use crate::messaging::probes::run_batch;
use crate::state::features::Health;
use skiff_daemon::tasks::TaskResult;
use skiff_health::probe::{PROBES_MAX, Probe, Records};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Both end just before a round of the evaluation.
const PAUSE: Duration = Duration::from_secs(29);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(4);
/// A path that has never worked may be closed on purpose, so it gets only this many early retries.
const RETRIES_MAX: u32 = 12;

pub async fn run(server: Arc<Health>) -> TaskResult {
    let inputs = &server.health_inputs;
    let mut plans = inputs.probe_plan.subscribe();
    let mut records = Records::new();
    let mut due_at = BTreeMap::<Probe, Instant>::new();
    let mut witnesses = Vec::new();

    loop {
        plans.changed().await?;
        let plan = plans.borrow_and_update().clone();
        let now = Instant::now();
        if witnesses != plan.witnesses {
            witnesses.clone_from(&plan.witnesses);
            records.retain(|_, record| record.has_passed || record.failures_in_a_row > 0);
        }
        records.retain(|probe, _| plan.probes.contains(probe));
        due_at.retain(|probe, _| records.contains_key(probe));

        // Tenants decide the number of handshakes, so ports come first.
        let mut due: Vec<_> = plan.probes.iter().filter(|probe| due_at.get(*probe) <= Some(&now)).cloned().collect();
        due.sort_by_cached_key(|probe| due_at.get(probe).copied());
        let (mut ports, handshakes): (Vec<_>, Vec<_>) = due.into_iter().partition(|probe| probe.server_name.is_none());
        ports.truncate(PROBES_MAX / 2);
        let batch = ports.into_iter().chain(handshakes).take(PROBES_MAX).collect();

        for (probe, outcome) in run_batch(&server, &witnesses, batch).await {
            let record = records.entry(probe.clone()).or_default();
            record.add(outcome);

            let failures = record.failures_in_a_row;
            if failures == 1 && probe.server_name.is_none() {
                // The address's other ports show how far the fault goes.
                due_at.retain(|other, _| other.address.ip() != probe.address.ip() || other.server_name.is_some());
            }

            let is_urgent = failures > 0 && (record.has_passed || failures < RETRIES_MAX);
            due_at.insert(probe, now + if is_urgent { PAUSE_AFTER_FAILURE } else { PAUSE });
        }
        inputs.probes.send_replace(Arc::new(records.clone()));
    }
}
