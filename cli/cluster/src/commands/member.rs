//! `skiff member`: lists the cluster's servers and removes permanently lost ones.

use skiff_console::print::{JsonArgs, print_text};
use skiff_console::table::{Column, Table};
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_routes::members::Member;
use std::process::ExitCode;

/// Manage the cluster's servers
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// List the servers
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        output: JsonArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Permanently remove a server; its certificate is rejected from then on
    #[command(visible_alias = "remove")]
    Rm {
        /// Server name or ID
        name: String,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    match options.verb {
        Verb::Ls { output, cluster } => {
            let members = cluster.api()?.members().await?;
            let entry = |Member { name, role, id, api_addr, status }: &_| json!({"name": name, "role": role, "id": format!("{id:x}"), "api": api_addr, "status": status});
            output.print(&members.iter().map(entry).collect::<Vec<_>>(), || table(&members))?;
        }
        Verb::Rm { name, cluster } => {
            cluster.api()?.remove_member(&name).await?;
            print_text(&format!("removed {name}\n"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn table(members: &[Member]) -> String {
    let rows = members.iter().map(|Member { name, role, id, api_addr, status }| {
        [name.clone(), role.to_string(), format!("{id:x}"), api_addr.clone(), status.to_string()]
    });
    let columns = [Column::Fit, Column::Fixed(8), Column::Fixed(16)];
    Table::new(["NAME", "ROLE", "ID", "API", "STATUS"]).columns(columns).gaps(&[3, 2, 3]).rows(rows).text()
}
