//! `skiff dashboard`: serves the web dashboard on this machine, with the user's own credentials.

mod apply;
mod detached;
mod health;
mod scheduling;

pub mod local;

use axum::Router;
use skiff_client::Api;
use skiff_dashboard::{Dashboard, Upstream};

/// Flags of the dashboard's local server.
#[derive(clap::Args, Debug, Default)]
pub struct ServeArgs {
    /// Port of the dashboard on 127.0.0.1 [default: a free port]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub port: u16,
    /// Print the dashboard's link without opening a browser
    #[arg(long)]
    pub no_open: bool,
}

/// The routes for data that the Kubernetes API does not have.
fn routes() -> Router<Upstream> {
    Router::new().merge(local::routes()).merge(apply::routes()).merge(health::routes()).merge(scheduling::routes())
}

/// Starts the dashboard with `extra` routes, prints its link and opens the browser.
pub async fn start(api: Api, args: &ServeArgs, extra: Router<Upstream>) -> anyhow::Result<Dashboard> {
    let show_link = |link: &str| outln!("Dashboard: {link}");
    let dashboard = Dashboard::start(api, args.port, routes().merge(extra), show_link).await?;
    if !args.no_open
        && let Err(error) = dashboard.open_browser().await
    {
        eprintln!("Cannot start a browser ({error}). Open the link yourself.");
    }
    Ok(dashboard)
}
