//! Checks that a short-lived pod is not slowed down by polling. `tests/bench` measures its latency.

use super::fixture::{Test, equal, with_fixture};
use libtest_mimic::Failed;
use skiff_test_support::with_stopped_clock;

pub const TESTS: &[Test] = &[("speed::start_and_exit_wait_for_no_timer", start_and_exit_wait_for_no_timer)];

fn start_and_exit_wait_for_no_timer() -> Result<(), Failed> {
    with_fixture(async |fixture| {
        for round in 0..30 {
            let mut spec = fixture.container("c", "");
            spec.args = vec!["/bin/touch".into(), "/x".into()];

            let run = async {
                let pod = fixture.pod(&format!("p-{round}")).await?;
                pod.start_container(spec).await?;
                equal(pod.wait_exit("c").await?.exit_code, 0)?;
                Ok::<_, Failed>(pod)
            };
            with_stopped_clock(run).await?.delete().await?;
        }

        Ok(())
    })
}
