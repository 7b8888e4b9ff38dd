//! `up --abort-on-container-exit`: prints the logs until a container exits, then stops the services.

use super::objects::{Objects, service};
use super::state::{POLL_INTERVAL, WaitArgs};
use super::{containers, lifecycle, logs};
use skiff_compose::{Condition, dns_label};
use skiff_console::signals::interrupted;
use skiff_json::Value;
use skiff_operations::logs::RESCAN_INTERVAL;
use skiff_types::meta;
use std::process::ExitCode;

const INTERRUPTED: i64 = 130;

#[derive(clap::Args, Debug)]
pub struct AttachArgs {
    /// Print the logs until a container exits, then stop the services and return its exit code
    #[arg(long, conflicts_with_all = ["detach", "wait", "no_start"])]
    abort_on_container_exit: bool,
    /// The same, but wait for this service
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait", "no_start"])]
    pub exit_code_from: Option<String>,
}

impl AttachArgs {
    pub fn is_set(&self) -> bool {
        self.abort_on_container_exit || self.exit_code_from.is_some()
    }

    pub async fn run(&self, objects: &Objects, workloads: &[Value], waiting: WaitArgs) -> anyhow::Result<ExitCode> {
        // A step that others wait for is expected to exit.
        let steps: Vec<_> = workloads.iter().flat_map(lifecycle::dependencies).collect();
        let names: Vec<_> = workloads.iter().map(service).collect();
        let first_exit = async {
            loop {
                let containers = containers::list(objects, &[]).await?;
                let is_current = |pod: &Value| names.contains(&service(pod)) && !meta::is_being_deleted(pod);
                let mut watched = containers.iter().filter(|found| is_current(&found.pod)).filter(|found| match &self
                    .exit_code_from
                {
                    Some(name) => dns_label(name) == found.service,
                    None => !steps.contains(&(found.service.clone(), Condition::Completed)),
                });

                let exit_code = watched.find_map(|found| found.status()["state"]["terminated"]["exitCode"].as_i64());
                if let Some(code) = exit_code {
                    // Lets the logs find a container that was short-lived.
                    tokio::time::sleep(RESCAN_INTERVAL * 2).await;
                    return anyhow::Ok(code);
                }
                tokio::time::sleep(POLL_INTERVAL * 4).await;
            }
        };

        let follow = logs::LogsArgs::follow_all();
        let code = tokio::select! {
            code = first_exit => code?,
            Err(error) = logs::run(objects, &follow) => return Err(error),
            () = interrupted()? => INTERRUPTED,
        };
        lifecycle::halt(objects, workloads, None, waiting).await?;
        Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)))
    }
}
