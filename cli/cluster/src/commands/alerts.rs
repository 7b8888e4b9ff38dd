//! `skiff alerts`: manages the receivers to which the servers send problems.

use anyhow::{Context as _, anyhow, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use skiff_base::escape::Escape as _;
use skiff_client::Error;
use skiff_console::print::{JsonArgs, print_text};
use skiff_console::table::Table;
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::timeout::within;
use skiff_routes::alerts::{self, AddRequest, Added, Format, ReceiverStatus, Selection, TestResult};
use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Longer than a server takes for a test and a write.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
const FILE_BYTES_MAX: u64 = 400 << 10;

/// Send problems to a chat, a phone, Alertmanager or a webhook
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Add a receiver, once it has accepted a test message
    Add(AddOptions),
    /// List the receivers, without their URLs
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        output: JsonArgs,
        #[command(flatten)]
        cluster: KubeconfigArgs,
    },
    /// Remove a receiver, with the messages that wait for it
    #[command(visible_alias = "remove")]
    Rm {
        /// The name that `skiff alerts ls` shows
        name: String,
        #[command(flatten)]
        cluster: KubeconfigArgs,
    },
    /// Send a test message from every server
    Test {
        /// Only to this receiver [default: all]
        name: Option<String>,
        #[command(flatten)]
        output: JsonArgs,
        #[command(flatten)]
        cluster: KubeconfigArgs,
    },
}

#[derive(clap::Args, Debug)]
struct AddOptions {
    /// The receiver's URL, or - to read it from standard input
    #[arg(required_unless_present = "url_file")]
    url: Option<String>,
    /// Read the URL from a file
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    url_file: Option<PathBuf>,
    /// The receiver's protocol [default: detected from the URL, or else json]
    #[arg(long, value_parser = format_parser())]
    format: Option<Format>,
    /// A name for the receiver [default: its format]
    #[arg(long)]
    name: Option<String>,
    /// Trust only the CAs in this PEM file [default: each server's root CAs]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

fn format_parser() -> impl TypedValueParser<Value = Format> {
    let find = |name: String| Format::ALL.into_iter().find(|format| format.name() == name).ok_or("unknown format");
    PossibleValuesParser::new(Format::ALL.map(Format::name)).try_map(find)
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    match options.verb {
        Verb::Add(options) => add(options).await?,
        Verb::Ls { output, cluster } => {
            let receivers = call(cluster.api()?.request(&alerts::LIST, &())).await?;
            output.print(&receivers, || list(&receivers))?;
        }
        Verb::Rm { name, cluster } => {
            let selection = Selection { name: Some(name) };
            let name = call(cluster.api()?.request(&alerts::REMOVE, &selection)).await?;
            print_text(&format!("removed {name}\n"))?;
        }
        Verb::Test { name, output, cluster } => {
            let selection = Selection { name };
            let results = call(cluster.api()?.request(&alerts::TEST, &selection)).await?;
            output.print(&results, || test_table(&results))?;

            let failed = results.iter().filter(|result| result.error.is_some()).count();
            ensure!(failed == 0, "{failed} of {} test messages were not accepted", results.len());
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn add(options: AddOptions) -> anyhow::Result<()> {
    let api = options.cluster.api()?;
    let url = match (options.url, &options.url_file) {
        // The path is left out, since it may be the URL itself.
        (_, Some(path)) => read_file(path).context("reading --url-file")?,
        (Some(url), _) if url != "-" => url,
        _ => read_url().context("reading the URL from standard input")?,
    };

    let ca_bundle = options.ca_file.as_deref().map(read_file).transpose().context("reading --ca-file")?;
    let is_pem = ca_bundle.as_ref().is_none_or(|bundle| bundle.contains("-----BEGIN CERTIFICATE-----"));
    ensure!(is_pem, "--ca-file has no certificate; it must be in the PEM format");

    let url = url.trim().to_owned();
    let request =
        AddRequest { url, name: options.name, format: options.format, ca_bundle: ca_bundle.unwrap_or_default() };
    let Added { name, format, server } = call(api.request(&alerts::ADD, &request)).await?;

    let sent = if format == Format::Heartbeat { "heartbeat" } else { "test message" };
    let hint = match format {
        Format::Heartbeat => {
            "Skiff calls it every 30 s while the cluster has a quorum. Set its period to 1 minute or more.\n"
        }
        Format::Json if options.format.is_none() => {
            "If it expects something other than plain JSON, add it again with --format.\n"
        }
        _ => "",
    };
    print_text(&format!("added {name} (format {}); it accepted a {sent} from {server}\n{hint}", format.name()))
}

fn read_file(path: &Path) -> std::io::Result<String> {
    std::io::read_to_string(std::fs::File::open(path)?.take(FILE_BYTES_MAX))
}

fn read_url() -> std::io::Result<String> {
    let input = std::io::stdin();
    if !input.is_terminal() {
        return std::io::read_to_string(input.take(FILE_BYTES_MAX));
    }

    eprint!("URL: ");
    let mut line = String::new();
    input.lock().read_line(&mut line)?;
    Ok(line)
}

async fn call<T>(request: impl Future<Output = Result<T, Error>>) -> anyhow::Result<T> {
    within(REQUEST_TIMEOUT, request).await.map_err(|error| match error {
        Error::Forbidden(_) => anyhow!("`skiff alerts` needs the role cluster-admin"),
        error => match error.status() {
            Some(status) if status.has_message => anyhow!(status.message.one_line()),
            _ => error.into(),
        },
    })
}

fn list(receivers: &[ReceiverStatus]) -> String {
    if receivers.is_empty() {
        return "The cluster sends no alerts. Add a receiver with `skiff alerts add URL`.\n".into();
    }

    let row = |receiver: &ReceiverStatus| {
        let state = match &receiver.failure {
            Some(failure) => format!("failing since {:.0}: {}", failure.since, failure.error),
            None if receiver.waiting > 0 => "sending".into(),
            None => "ok".into(),
        };
        [
            receiver.name.clone(),
            receiver.format.name().into(),
            receiver.domain.clone(),
            receiver.waiting.to_string(),
            state,
        ]
    };
    Table::new(["NAME", "FORMAT", "DOMAIN", "WAITING", "STATE"])
        .rows(receivers.iter().map(row))
        .trimmed()
        .escaped_text()
}

fn test_table(results: &[TestResult]) -> String {
    let row = |result: &TestResult| {
        [result.receiver.clone(), result.server.clone(), result.error.clone().unwrap_or_else(|| "accepted".into())]
    };
    Table::new(["RECEIVER", "SERVER", "RESULT"]).rows(results.iter().map(row)).trimmed().escaped_text()
}
