//! `skiff storage`: sets up and maintains the StorageClass `replicated`. Each command can be interrupted and repeated.

mod classes;
mod image;
mod report;
mod wait;

use crate::machine::Machine as LocalMachine;
use anyhow::{Context as _, ensure};
use image::{ImageArgs, Purpose};
use skiff_console::confirm::ConfirmArgs;
use skiff_console::print::{JsonArgs, print_text};
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::health::{self, Part};
use skiff_operations::storage;
use skiff_storage::request::{Machine, Request};
use skiff_storage::status::Health;
use skiff_types::quantity::Quantity;
use std::process::ExitCode;
use wait::WaitArgs;

/// Keep volumes on three machines, so that their pods survive the loss of one
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    Enable(Enable),
    /// Show copies, rebuild progress and free space
    Status {
        #[command(flatten)]
        output: JsonArgs,
        #[command(flatten)]
        cluster: KubeconfigArgs,
    },
    Add(Add),
    /// Move a machine's copies to the others, and delete its own
    Remove {
        /// The node to empty
        node: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Update Ceph, one daemon at a time
    Update {
        #[command(flatten)]
        image: ImageArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove Ceph and the class, and delete its data on all machines, once no volume is left
    Disable {
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Print the Dockerfile of Ceph's image
    Dockerfile,
}

/// Check the machines, start Ceph on them, and create the StorageClass replicated
#[derive(clap::Args, Debug)]
struct Enable {
    /// A node that holds a copy in a file; may be repeated [default: the three with the most space]
    #[arg(long, value_delimiter = ',')]
    node: Vec<String>,
    /// A node that holds a copy on an empty disk or partition; may be repeated
    #[arg(long, value_name = "NODE=DEVICE", value_parser = parse_machine)]
    disk: Vec<Machine>,
    /// Size of each file, such as 50Gi [default: half of the smallest machine's spare space, up to 100Gi]
    #[arg(long, value_parser = parse_size)]
    size: Option<u64>,
    #[command(flatten)]
    image: ImageArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Add a machine, or replace a machine or its disk
#[derive(clap::Args, Debug)]
struct Add {
    /// The node that is to hold copies
    node: String,
    /// An empty disk or partition of the node [default: a file]
    #[arg(long, value_name = "DEVICE", value_parser = parse_device, conflicts_with = "size")]
    disk: Option<String>,
    /// Size of the file [default: that of the smallest machine]
    #[arg(long, value_parser = parse_size)]
    size: Option<u64>,
    /// The node that it replaces, running or not; the same name replaces its disk
    #[arg(long, value_name = "NODE")]
    replace: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

fn parse_size(text: &str) -> anyhow::Result<u64> {
    let bytes = Quantity::parse(text).ok().and_then(|quantity| u64::try_from(quantity.value()).ok());
    bytes.context("write a size such as 50Gi or 500G")
}

fn parse_device(text: &str) -> anyhow::Result<String> {
    ensure!(text.starts_with("/dev/"), "write the device's full path, such as /dev/sdb");
    Ok(text.into())
}

fn parse_machine(text: &str) -> anyhow::Result<Machine> {
    let (node, device) = text.split_once('=').context("write NODE=DEVICE, such as n1=/dev/sdb")?;
    Ok(Machine { node: node.into(), disk: Some(parse_device(device)?) })
}

pub async fn run(options: Options, local: &dyn LocalMachine) -> anyhow::Result<ExitCode> {
    match options.command {
        Command::Enable(options) => enable(options, local).await,
        Command::Status { output, cluster } => {
            let api = cluster.api()?;
            let status = storage::status(&api).await?;
            let problems = health::read(&api, Part::All).await;
            output.print(&status, || report::text(&status) + &report::machine_problems(&status, &problems))
        }
        Command::Add(Add { node, disk, size, replace, wait }) => {
            change(Request::Add { machine: Machine { node, disk }, size_bytes: size, replace }, &wait).await
        }
        Command::Remove { node, wait } => change(Request::Remove { node }, &wait).await,
        Command::Update { image, wait } => update(&image, local, &wait).await,
        Command::Disable { confirm, wait } => disable(confirm, &wait).await,
        Command::Dockerfile => print_text(image::DOCKERFILE),
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn enable(Enable { node, disk, size, image, wait }: Enable, local: &dyn LocalMachine) -> anyhow::Result<()> {
    let api = wait.api()?;
    let in_files = node.into_iter().filter(|node| disk.iter().all(|machine| machine.node != *node));
    let machines: Vec<_> = in_files.map(|node| Machine { node, disk: None }).chain(disk.clone()).collect();
    let request = |image| Request::Enable { machines: machines.clone(), size_bytes: size, image };

    classes::check(&api).await?;
    let mut plan = storage::request(&api, request(None)).await?;
    if image.is_given() || storage::status(&api).await?.health == Health::Disabled {
        let image = image.provide(&api, local, &wait, Purpose::Enable).await?;
        plan = storage::request(&api, request(Some(image))).await?;
    }
    print_text(&(plan.join("\n") + "\n"))?;

    let status = wait.until_settled(&api).await?;
    classes::create(&api).await?;
    print_text(&format!("{}\nTo use it, set `storageClassName: replicated` in a claim.\n", status.summary))
}

async fn update(image: &ImageArgs, local: &dyn LocalMachine, wait: &WaitArgs) -> anyhow::Result<()> {
    let api = wait.api()?;
    let status = storage::status(&api).await?;
    ensure!(status.health != Health::Disabled, "{}", status.summary);

    let request = Request::Update { image: image.provide(&api, local, wait, Purpose::Update).await? };
    let updated = change(request, wait).await;
    updated
        .map_err(|error| anyhow::anyhow!("{error:#}\nTo go back, run `skiff storage update --image {}`", status.image))
}

async fn change(request: Request, wait: &WaitArgs) -> anyhow::Result<()> {
    let api = wait.api()?;
    storage::request(&api, request).await?;
    print_text(&report::text(&wait.until_settled(&api).await?))
}

async fn disable(confirm: ConfirmArgs, wait: &WaitArgs) -> anyhow::Result<()> {
    let api = wait.api()?;

    if storage::status(&api).await?.health != Health::Disabled {
        storage::request(&api, Request::Disable { dry_run: true }).await?;
        print_text("This stops Ceph, and deletes its data on all machines. No volume uses it.\n")?;
        confirm.ask()?;
        storage::request(&api, Request::Disable { dry_run: false }).await?;
    }

    classes::delete(&api).await?;
    wait.until_settled(&api).await?;
    print_text("replicated storage is disabled\n")
}
