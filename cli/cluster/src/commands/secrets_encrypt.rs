//! `skiff secrets-encrypt`: manages the keys that encrypt Secrets at rest.

use anyhow::ensure;
use skiff_client::Api;
use skiff_console::print::{JsonArgs, print_text};
use skiff_console::table::{Column, Table};
use skiff_operations::connection::ClusterArgs;
use skiff_routes::encryption::{DROP, EncryptionStatus, FORGET, ROTATE, STATUS};
use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

/// Polling interval while waiting for an operation.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Show and rotate the keys that encrypt Secrets at rest
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show each server's keys and the number of objects encrypted with each key
    Status {
        #[command(flatten)]
        output: JsonArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Create a new key, re-encrypt all objects with it, and wait for completion
    ///
    /// The old key stays on the servers so that old store snapshots remain readable. An unavailable server blocks the
    /// rotation until it returns or is removed.
    Rotate {
        /// Do not wait for completion
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Delete an unused key from every server
    ///
    /// Data encrypted with it becomes unreadable: store snapshots from before the rotation, and revisions that are not
    /// compacted yet.
    Forget {
        /// Key ID, as shown by `status`
        key: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Delete objects that cannot be decrypted because their key is lost or their data is corrupt
    Drop {
        /// Key ID, as shown in the error
        key: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let report = match options.verb {
        Verb::Status { output, cluster } => {
            let report = cluster.api()?.request(&STATUS, &()).await?;
            return output.print(&report, || format_report(&report)).map(|()| ExitCode::SUCCESS);
        }
        Verb::Rotate { no_wait, cluster } => {
            let api = cluster.api()?;
            let initial_report = api.request(&ROTATE, &()).await?;
            if no_wait { initial_report } else { wait(&api, |report| report.complete).await? }
        }
        Verb::Forget { key, cluster } => {
            let api = cluster.api()?;
            api.request(&FORGET.at(&key), &()).await?;
            let is_forgotten = |report: &EncryptionStatus| {
                report.servers.iter().all(|server| server.keys.iter().all(|id| id.to_string() != key))
            };
            wait(&api, is_forgotten).await?
        }
        Verb::Drop { key, cluster } => cluster.api()?.request(&DROP.at(key), &()).await?,
    };
    print_text(&format_report(&report))?;
    Ok(ExitCode::SUCCESS)
}

/// Polls until `is_done` returns true, printing the pending servers when they change.
async fn wait(api: &Api, is_done: impl Fn(&EncryptionStatus) -> bool) -> anyhow::Result<EncryptionStatus> {
    let mut printed = String::new();
    loop {
        let report = api.request(&STATUS, &()).await?;
        if is_done(&report) {
            return Ok(report);
        }

        let encrypting: Vec<_> = report.servers.iter().filter(|server| server.seals_with.is_some()).collect();
        ensure!(
            encrypting.windows(2).all(|pair| pair[0].prefixes == pair[1].prefixes),
            "the servers run with different --encrypt-resources values, so one writes in plaintext what another encrypts; use the same value on all of them"
        );

        let pending_servers: Vec<_> = report
            .servers
            .iter()
            .filter(|server| server.seals_with != report.key)
            .map(|server| server.name.as_str())
            .collect();
        let pending_servers = pending_servers.join(", ");
        if !pending_servers.is_empty() && pending_servers != printed {
            eprintln!("waiting for {pending_servers}");
            printed = pending_servers;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn format_report(report: &EncryptionStatus) -> String {
    let mut text = String::new();
    let key = report.key.map_or_else(|| "none yet".to_owned(), |id| id.to_string());
    let state = if report.complete {
        "every server seals with it, and everything is sealed with it"
    } else {
        "not everywhere yet"
    };
    let _ = writeln!(text, "key: {key} ({state})");

    let rows = report.servers.iter().map(|server| {
        let write_key = server.seals_with.map_or_else(|| "-".to_owned(), |id| id.to_string());
        let keys: Vec<_> = server.keys.iter().map(ToString::to_string).collect();
        [server.name.clone(), write_key, keys.join(",")]
    });
    text += &Table::new(["SERVER", "SEALS WITH", "KEYS"])
        .columns([Column::Fit, Column::Fixed(16)])
        .gaps(&[2])
        .rows(rows)
        .text();
    for (id, count) in &report.sealed {
        let _ = writeln!(text, "objects sealed with {id}: {count}");
    }
    let _ = writeln!(text, "objects in the clear: {}", report.clear);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_report_as_table() {
        let report = skiff_json::from_value(skiff_json::json!({
            "key": "0011223344556677", "complete": false, "clear": 1, "sealed": {"0011223344556677": 3},
            "servers": [
                {"name": "s1", "keys": ["0011223344556677"], "sealsWith": "0011223344556677"},
                {"name": "server-2", "keys": []},
            ],
        }));
        let expected = "key: 0011223344556677 (not everywhere yet)\n\
                      SERVER    SEALS WITH        KEYS\n\
                      s1        0011223344556677  0011223344556677\n\
                      server-2  -                 \n\
                      objects sealed with 0011223344556677: 3\n\
                      objects in the clear: 1\n";

        assert_eq!(format_report(&report.unwrap()), expected);
    }
}
