//! Replays the golden test scenarios recorded from kube-apiserver, and checks which steps differ.

use crate::{corpus, replay};
use skiff_test_support::Comparison;
use std::net::SocketAddr;
use std::path::Path;

/// Replays the scenarios of a profile. Fails unless exactly the steps in `exceptions` differ from the recordings.
pub async fn check(address: SocketAddr, folder: &Path, profile: &str, exceptions: &str) -> anyhow::Result<()> {
    let only = std::env::var("SKIFF_GOLDEN_ONLY").unwrap_or_default();
    let is_verbose = std::env::var_os("SKIFF_GOLDEN_VERBOSE").is_some();
    let mut comparison = Comparison::default();

    for topic in corpus::read(folder) {
        for scenario in topic.scenarios.iter().filter(|scenario| scenario.profile == profile) {
            let id = format!("{}/{}", topic.topic, scenario.name);
            if !id.starts_with(&only) {
                continue;
            }

            let case = |step: &str| format!("{id}: {step}");
            let is_exception = |step: &str| exceptions.lines().any(|line| line == case(step));
            let outcomes = replay::scenario(address, &topic.topic, scenario, is_exception).await;
            let equal = outcomes.iter().filter(|outcome| outcome.problem.is_none()).count();
            println!("{id}: {equal}/{}", outcomes.len());

            for outcome in outcomes {
                let difference = outcome.problem.as_ref().or(outcome.managed_fields_differ.as_ref());
                if let Some(difference) = difference.filter(|_| is_verbose) {
                    println!("    {}: {difference}", outcome.name);
                }
                comparison.record(case(&outcome.name), outcome.problem);
            }
        }
    }

    comparison.check(exceptions, !only.is_empty())
}
