//! `skiff compose run`: runs one command in a new container of a service, as a Job.

use super::containers::{self, Container};
use super::deployment::{ChangeArgs, DeployArgs, Deployment, Rollout};
use super::exec::{self, ProcessArgs};
use super::objects::{Objects, PARTS, service};
use super::project::{ConvertArgs, ProjectArgs};
use super::state::{POLL_INTERVAL, WaitArgs};
use super::{helper, logs};
use anyhow::{Context as _, bail};
use skiff_compose::pins::without_digest;
use skiff_compose::{Conversion, OneOff, dns_label, literal};
use skiff_console::signals::interrupted;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::io::Read as _;
use std::process::ExitCode;

/// Holds the command back until a line arrives, so that none of its output precedes the attachment.
const GATE: [&str; 4] = ["/bin/sh", "-c", r#"read -r _ && exec "$@""#, "sh"];
const INTERRUPTED: u8 = 130;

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

pub async fn run(objects: &Objects, project: &ProjectArgs, args: RunArgs) -> anyhow::Result<ExitCode> {
    let one_off = args.one_off();
    let selection = ConvertArgs::of(vec![one_off.name.clone()]);
    let changes = ChangeArgs::default();
    let mut deployment =
        Deployment::prepare(objects, project, &selection, &args.common, &changes, Some(&one_off)).await?;
    if deployment.releases.is_rolled_back() {
        eprintln!("warning: the project was rolled back, but `run` uses your files and the newest images of its tags");
    }

    let plain_job = prepare_job(&mut deployment.conversion, &args)?;
    let content = deployment.content();
    deployment.roll_out(content, Rollout::NoWait).await?;
    objects.unlock().await;

    if args.process.detach {
        outln!("{}", one_off.name);
        return Ok(ExitCode::SUCCESS);
    }

    let (result, is_removed) = tokio::select! {
        result = attend(objects, &plain_job, &args) => (result, args.rm),
        () = interrupted()? => (Ok(ExitCode::from(INTERRUPTED)), true),
    };
    if is_removed {
        args.common.waiting.remove_quietly(objects, &[plain_job]).await?;
        for part in objects.list(&PARTS).await?.iter().filter(|part| service(part) == one_off.name) {
            objects.delete(part).await?;
        }
    }
    result
}

/// Puts the gate before the Job's command, and returns the Job without it.
fn prepare_job(conversion: &mut Conversion, args: &RunArgs) -> anyhow::Result<Value> {
    let job =
        conversion.services.last_mut().and_then(|service| service.objects.last_mut()).context("nothing to run")?;
    if args.process.detach {
        if args.rm {
            job["spec"]["ttlSecondsAfterFinished"] = 0.into();
        }
        return Ok(job.clone());
    }

    job["spec"]["template"]["spec"]["containers"][0]["stdinOnce"] = true.into();
    let plain_job = job.clone();
    let container = &mut job["spec"]["template"]["spec"]["containers"][0];
    let name = meta::str_at(container, &["image"]);
    let images = &conversion.record.images;
    let Some(image) = images.get(name).or_else(|| images.get(without_digest(name))) else { return Ok(plain_job) };
    let of_image =
        |key| meta::list_at(image, &[key]).iter().map(|word| literal(word.as_str().unwrap_or_default()).into());

    let mut command = GATE.map(Value::from).to_vec();
    command.extend_from_slice(meta::list_at(container, &["command"]));
    if container.get("command").is_none() {
        command.extend(of_image("Entrypoint"));
        command.extend(of_image("Cmd").filter(|_| container.get("args").is_none()));
    }
    container["command"] = json!(command);
    Ok(plain_job)
}

async fn wait_until_started(objects: &Objects, job: &Value, waiting: WaitArgs) -> anyhow::Result<Container> {
    let name = service(job);
    let services = [name.to_owned()];
    let found = waiting.poller().watch(|| containers::list(objects, &services), |found| !found.is_empty()).await?;

    let Some(container) = found.first() else {
        bail!("{name} has no pod; see `skiff describe -n {} job/{name}`", objects.api.namespace)
    };
    helper::started(objects, &container.pod).await
}

/// Connects the standard streams to the Job's container, and returns its exit code.
async fn attend(objects: &Objects, plain_job: &Value, args: &RunArgs) -> anyhow::Result<ExitCode> {
    let waiting = args.common.waiting;
    let tty = args.process.has_tty();
    let has_gate = |container: &Container| container.pod["spec"]["containers"][0]["command"][2] == GATE[2];
    let mut container = wait_until_started(objects, plain_job, waiting).await?;
    if has_gate(&container) && !container.is_running() {
        // The image has no shell.
        waiting.remove_quietly(objects, std::slice::from_ref(plain_job)).await?;
        objects.apply(plain_job, false).await?;
        container = wait_until_started(objects, plain_job, waiting).await?;
    }

    let ended = &container.status()["state"]["terminated"];
    if ended["reason"] == "StartError" {
        bail!("{}", meta::str_at(ended, &["message"]));
    }
    if has_gate(&container) || (tty && container.is_running()) {
        let line: &[u8] = if has_gate(&container) { b"\n" } else { b"" };
        exec::stream(objects, &container, &[], tty, Box::new(line.chain(args.process.input())), &mut std::io::stdout())
            .await?;
    } else {
        let path = container.path(objects, "attach") + "&stdin=true&stdout=true";
        let feed = async {
            // It may have exited already.
            let fed = skiff_operations::exec::session(
                &objects.api,
                &path,
                false,
                Some(args.process.input()),
                &mut std::io::sink(),
            )
            .await;
            tracing::debug!(error = ?fed.err(), "stdin is detached");
            std::future::pending().await
        };
        tokio::select! {
            copied = logs::copy(objects, &container) => copied?,
            () = feed => {}
        }
    }

    loop {
        if let Some(code) = helper::started(objects, &container.pod).await?.final_exit_code() {
            return Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
