//! `skiff compose run`: runs one command in a new container of a service.

use super::flags::{DeployArgs, ProcessArgs};
use skiff_compose::{OneOff, dns_label};
use skiff_json::json;
use skiff_projects::actions::one_off::{self, RunOptions};
use skiff_projects::project::source::ProjectSource;
use std::process::ExitCode;

/// Run one command in a new container of a service
#[derive(clap::Args, Debug)]
pub struct RunArgs {
    #[command(flatten)]
    process: ProcessArgs,
    /// Remove the container when it exits
    #[arg(long)]
    rm: bool,
    /// Name of the container
    #[arg(long)]
    name: Option<String>,
    /// Replace the entrypoint
    #[arg(long)]
    entrypoint: Option<String>,
    /// Mount a volume or folder; repeatable
    #[arg(short, long, value_name = "SOURCE:TARGET")]
    volume: Vec<String>,
    /// Publish a port; repeatable
    #[arg(long, value_name = "PUBLISHED:TARGET")]
    publish: Vec<String>,
    /// Publish the ports of the service
    #[arg(short = 'P', long)]
    service_ports: bool,
    #[command(flatten)]
    common: DeployArgs,
    /// The service, and a command in place of its own
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_name = "SERVICE [COMMAND]")]
    words: Vec<String>,
}

impl RunArgs {
    fn one_off(&self) -> OneOff {
        let process = &self.process;
        let command: Vec<_> = self.words[1..].iter().skip_while(|word| *word == "--").collect();
        let overrides = json!({
            "command": (!command.is_empty() || self.entrypoint.is_some()).then_some(command), "entrypoint": self.entrypoint,
            "environment": process.env, "user": process.user, "working_dir": process.workdir, "volumes": self.volume,
            "ports": self.publish, "tty": process.has_tty(), "stdin_open": !process.detach
        });

        let service = self.words[0].clone();
        let name = self.name.clone().unwrap_or_else(|| format!("{service}-run-{:08x}", rand::random::<u32>()));
        OneOff { service, name: dns_label(&name), overrides, has_service_ports: self.service_ports }
    }
}

pub async fn run(project: &ProjectSource, args: RunArgs) -> anyhow::Result<ExitCode> {
    let objects = &project.connect()?;
    let process = &args.process;
    let options = RunOptions {
        one_off: args.one_off(),
        deploy: args.common.into(),
        is_detached: process.detach,
        is_removed: args.rm,
        has_tty: process.has_tty(),
    };

    let code = objects.then_unlock(one_off::run(objects, project, &options, process.input())).await?;
    if process.detach {
        outln!("{}", options.one_off.name);
    }
    Ok(code)
}
