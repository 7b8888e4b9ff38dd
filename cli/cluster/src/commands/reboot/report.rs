//! The texts of `skiff reboot`: the plan, the progress and the result. Reasons may contain tenants' and nodes' text.

use anyhow::{bail, ensure};
use skiff_base::escape::Escape as _;
use skiff_console::units::coarse_duration;
use skiff_routes::reboot::{Machine, Overview, Plan, Run, Selection, Step, Stop};
use skiff_types::plural::count;

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| format!("{}\n", line.one_line())).collect()
}

pub fn plan(plan: &Plan) -> String {
    let downtime = match plan.reboot_seconds {
        Some(seconds) => format!("about {}", coarse_duration(seconds.max(1) * 1000)),
        None => "usually 1 to 5 minutes".into(),
    };

    let mut text = plan.notes.clone();
    for machine in &plan.machines {
        text.push(format!("reboot {}", machine.name));
        let replaced = count(machine.replaced, "pod");
        text.extend((machine.replaced > 0).then(|| format!("  not interrupted: {replaced}, replaced first")));

        let restarted = machine.restarted.iter();
        text.extend(
            restarted.map(|pod| format!("  interrupted while it restarts elsewhere, usually seconds: the pod {pod}")),
        );
        text.extend(machine.interrupted.iter().map(|what| format!("  interrupted for the reboot, {downtime}: {what}")));
        text.extend(
            machine.lost.iter().map(|pod| format!("  ended for good: the pod {pod}, because it has no controller")),
        );
        text.extend(machine.warnings.iter().map(|warning| format!("  warning: {warning}")));
    }

    text.extend(plan.machines.is_empty().then(|| "no machine is known to need a reboot".into()));
    lines(text)
}

pub fn machine(machine: &Machine) -> String {
    lines([machine.state()])
}

/// Fails unless the run did all that the command requested.
pub fn outcome(run: &Run, is_cancelling: bool) -> anyhow::Result<String> {
    if let Some(Stop { summary, detail, .. }) = &run.stop {
        bail!(
            "the run has stopped, because {summary}: {}; correct that, then run `skiff reboot --resume` or \
             `skiff reboot --cancel`",
            detail.one_line()
        );
    }

    let left: Vec<_> = run.machines.iter().filter(|machine| machine.step != Step::Done).map(Machine::state).collect();
    if is_cancelling {
        return Ok(lines(left.into_iter().chain(["the run is cancelled".into()])));
    }

    let cause = match run.cancel {
        Some(_) => "the run was cancelled",
        None if run.machines.iter().any(|machine| machine.skipped_because.is_some()) => "the run has skipped machines",
        None => "the maintenance window has closed",
    };
    ensure!(left.is_empty(), "{cause}: {}", left.join("; ").one_line());

    let rebooted = format!("rebooted {}", count(run.machines.len(), "machine"));
    if let Some(reason) = &run.not_spread {
        bail!("{rebooted}, but the replicas are not spread, because {}; run `skiff rebalance`", reason.one_line());
    }
    Ok(lines([rebooted].into_iter().chain(downtime(run))))
}

fn downtime(run: &Run) -> Option<String> {
    let lists = [("down during the reboot", &run.interrupted), ("still down", &run.lost)];
    let lists = lists.into_iter().filter(|(_, pods)| !pods.is_empty());

    let parts: Vec<_> =
        lists.map(|(label, pods)| format!("{label}: {}", Vec::from_iter(pods.clone()).join(", "))).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

pub fn status(overview: &Overview) -> String {
    let mut text = Vec::new();

    if let Some(run) = &overview.run {
        let origin = if run.selection == Selection::Window { " in the maintenance window" } else { "" };
        let state_of_run = match &run.stop {
            Some(stop) => format!("has stopped, because {}: {}", stop.summary, stop.detail),
            None if run.is_over && run.cancel.is_some() => "was cancelled".into(),
            None if run.is_over => "is over".into(),
            None => format!("is in progress: {}", run.activity()),
        };

        text.push(format!("The run that began at {:.0}{origin} {state_of_run}", run.started));
        text.extend(run.machines.iter().map(|machine| format!("  {}", machine.state())));
        text.extend(run.not_spread.iter().map(|reason| format!("The replicas were not spread, because {reason}")));
        text.extend(run.stop.iter().map(|_| "Next: `skiff reboot --resume` or `skiff reboot --cancel`".into()));
    } else {
        text.push("Skiff has not rebooted any machine".into());
    }

    text.push(match &overview.window {
        Some(window) => format!("Maintenance window: from {:.0} to {:.0}", window.start, window.end),
        None => "Maintenance window: off".into(),
    });
    lines(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_run_is_a_success() {
        let run =
            |step| Run { machines: vec![Machine { step, ..Machine::default() }], is_over: true, ..Run::default() };
        let stop = Stop { since: jiff::Timestamp::UNIX_EPOCH, summary: String::new(), detail: String::new() };

        for (run, is_cancelling, is_success) in [
            (run(Step::Done), false, true),
            (run(Step::Skipped), false, false),
            (run(Step::Skipped), true, true),
            (Run { not_spread: Some("stuck".into()), ..run(Step::Done) }, false, false),
            (Run { stop: Some(stop), ..run(Step::Rebooting) }, true, false),
        ] {
            assert_eq!(outcome(&run, is_cancelling).is_ok(), is_success, "{run:?}");
        }
    }
}
