//! `skiff demo --dashboard`: announces each step in the dashboard, and pauses so that a viewer can follow it.

use skiff_client::Api;
use skiff_cluster::dashboard::local::{Caption, caption_route};
use skiff_cluster::dashboard::{self, ServeArgs};
use skiff_dashboard::Dashboard;
use std::time::Duration;
use tokio::sync::watch;

/// The time to look at a step's result, and then to read the next caption.
const RESULT_PAUSE: Duration = Duration::from_secs(3);
const READING_PAUSE: Duration = Duration::from_secs(4);
/// The number of captions, including the last.
const STEPS: usize = 11;

/// Does nothing in a demo without a dashboard.
#[derive(Default)]
pub struct Guide(Option<(Dashboard, watch::Sender<Caption>)>);

impl Guide {
    /// Serves the dashboard, and waits until a browser shows it.
    pub async fn open(&mut self, api: Api, args: &ServeArgs) -> anyhow::Result<()> {
        let text = "Three servers and three nodes run on this machine.".into();
        let caption = watch::Sender::new(Caption { step: 0, steps: STEPS, text });
        let dashboard = dashboard::start(api, args, caption_route(caption.subscribe())).await?;
        outln!("The demo begins when the dashboard is open.");
        dashboard.opened().await;
        self.0 = Some((dashboard, caption));
        Ok(())
    }

    /// Shows the next caption at once, for a step that is already in progress.
    pub fn caption(&self, text: &str) {
        if let Some((_, caption)) = &self.0 {
            caption.send_modify(|caption| (caption.step, caption.text) = (caption.step + 1, text.into()));
        }
    }

    /// Shows the next caption, with a pause before and after.
    pub async fn announce(&self, text: &str) {
        let Some((_, caption)) = &self.0 else { return };
        if caption.borrow().step > 0 {
            tokio::time::sleep(RESULT_PAUSE).await;
        }
        self.caption(text);
        tokio::time::sleep(READING_PAUSE).await;
    }

    /// Shows the last caption, and serves the dashboard until Ctrl-C.
    pub async fn finish(&self, text: &str) {
        let Some((_, caption)) = &self.0 else { return };
        let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());
        // The first poll subscribes to the signal, which must come before the prompt.
        if futures_util::poll!(&mut interrupt).is_pending() {
            caption.send_modify(|caption| (caption.step, caption.text) = (STEPS, text.into()));
            outln!("\nThe dashboard stays open. Press Ctrl-C to end the demo.");
            let _ = interrupt.await;
        }
    }
}
