//! `skiff compose rm`: removes the services that do not run.

use super::containers::{self, Container};
use super::down::{self, DownArgs};
use super::lifecycle::{self, StopArgs};
use super::objects::{Objects, WORKLOADS, is_one_off, is_stopped, service, template};
use super::project::ProjectArgs;
use super::state::{WaitArgs, is_finished};
use super::survey::Survey;
use skiff_json::Value;

/// Remove stopped services, with their files outside volumes
#[derive(clap::Args, Debug)]
pub struct RmArgs {
    /// Only these services
    pub services: Vec<String>,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    force: bool,
    /// Also remove running services
    #[arg(short, long)]
    stop: bool,
    /// Also delete their anonymous volumes with their data
    #[arg(short, long)]
    volumes: bool,
    /// Accepted for compatibility
    #[arg(short, long, hide = true)]
    all: bool,
    #[command(flatten)]
    waiting: WaitArgs,
}

pub async fn run(objects: &Objects, project: &ProjectArgs, args: RmArgs) -> anyhow::Result<()> {
    project.ensure_is_deployed_project(objects, &Survey::load(objects).await?).await?;
    let confirmed = removable(objects, &args).await?;
    if confirmed.is_empty() {
        eprintln!("No stopped containers");
        return Ok(());
    }

    let question = format!("Going to remove {}", confirmed.join(", "));
    if args.force {
        outln!("{question}");
    } else if !confirm(&question)? {
        eprintln!("nothing was removed; type y, or pass --force in a script");
        return Ok(());
    }

    // The prompt holds no lock, so a deployment may have started some of them.
    args.waiting.lock(objects, "rm").await?;
    let mut services = removable(objects, &args).await?;
    services.retain(|name| confirmed.contains(name));
    if services.is_empty() {
        eprintln!("No stopped containers");
        return Ok(());
    }

    let stop = StopArgs { services, timeout: None, waiting: args.waiting };
    down::remove(objects, project, DownArgs::for_rm(stop, args.volumes)).await
}

/// Docker's prompt: anything but a yes declines, and that is no error.
fn confirm(question: &str) -> anyhow::Result<bool> {
    eprint!("{question} [y/N] ");
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply)?;
    Ok(matches!(reply.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// The names of the services, with those in the same pods.
async fn removable(objects: &Objects, args: &RmArgs) -> anyhow::Result<Vec<String>> {
    let (workloads, containers) = tokio::try_join!(objects.list(&WORKLOADS), containers::list(objects, &[]))?;
    let mut workloads = lifecycle::select(&workloads, &args.services);
    workloads.retain(|workload| !is_one_off(workload) && (args.stop || has_ended(workload, &containers)));

    let templates = workloads.iter().map(template);
    Ok(templates.flat_map(containers::of_pod).map(|container| container.service).collect())
}

/// A service that only waits for its first pod, or for a restart, has not ended.
fn has_ended(workload: &Value, containers: &[Container]) -> bool {
    let own: Vec<_> = containers.iter().filter(|container| service(&container.pod) == service(workload)).collect();
    let has_exited = !own.is_empty() && own.iter().all(|container| container.final_exit_code().is_some());

    is_stopped(workload) || is_finished(workload) || (has_exited && workload["kind"] != "Job")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::compose::objects::STOPPED;
    use skiff_json::json;
    use skiff_types::compose::RESTART;

    fn container(letter: char) -> Container {
        let state = if letter == 'r' { json!({"running": {}}) } else { json!({"terminated": {"exitCode": 1}}) };
        let annotations = json!({RESTART: if letter == 'x' { "web=no" } else { "" }});
        let status = json!({"containerStatuses": [{"name": "web", "state": state}]});
        Container { pod: json!({"metadata": {"annotations": annotations}, "status": status}), service: "web".into() }
    }

    #[test]
    fn only_a_service_that_stays_down_is_removed() {
        let stopped = json!({"metadata": {"annotations": {STOPPED: "1"}}});
        let finished = json!({"kind": "Job", "status": {"conditions": [{"type": "Failed", "status": "True"}]}});

        // Containers that run, have exited, or have crashed and will restart.
        for (workload, letters, expected) in [
            (stopped, "", true),
            (finished, "x", true),
            (json!({"kind": "Job"}), "x", false),
            (json!({}), "xx", true),
            (json!({}), "xr", false),
            (json!({}), "c", false),
            (json!({}), "", false),
        ] {
            let containers: Vec<_> = letters.chars().map(container).collect();
            assert_eq!(has_ended(&workload, &containers), expected, "{workload} {letters}");
        }
    }
}
