//! Keeps the machine's monitor out of the quorum while the leader says so, and brings both daemons back afterwards.
//!
//! An exclusion must not outlast the leader that could end it. Without orders the monitor returns, and so does the OSD
//! once another one is down.

use super::admin_socket::AdminSocket;
use super::pending::Pending;
use super::state::{ORDER_LIFETIME, Order};
use crate::node::NodeStorage;
use anyhow::{Context as _, Result, ensure};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::json;
use skiff_runtime::durable;
use skiff_storage::exclusion::Scope;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, PartialEq)]
enum Step {
    ExitQuorum,
    EnterQuorum,
    LetOsdIn { only_if_needed: bool },
}

/// `order` is `None` if the leader has been silent. `has_exited` is whether the monitor was told to leave the quorum.
fn steps(order: Option<Order>, has_exited: bool) -> Vec<Step> {
    let monitor = match order {
        // A monitor that has restarted has forgotten the command.
        Some(Order { excluded: Some(_), is_monitor_serving, .. }) => {
            (is_monitor_serving || !has_exited).then_some(Step::ExitQuorum)
        }
        _ => has_exited.then_some(Step::EnterQuorum),
    };
    let osd = match order {
        None => Some(Step::LetOsdIn { only_if_needed: true }),
        Some(Order { excluded: Some(Scope::Machine), .. }) => None,
        Some(order) => order.is_osd_waiting.then_some(Step::LetOsdIn { only_if_needed: false }),
    };
    monitor.into_iter().chain(osd).collect()
}

pub(crate) async fn follow_orders(storage: Arc<NodeStorage>) -> TaskResult {
    let mut orders = storage.faults.orders.subscribe();
    let command = Pending::default();

    loop {
        storage.wait_until_enabled().await?;
        let order = match timeout(ORDER_LIFETIME, orders.changed()).await {
            Ok(changed) => changed.map(|()| Some(*orders.borrow_and_update()))?,
            Err(_) => None,
        };
        if order.is_none() {
            storage.faults.orders.send_if_modified(|order| {
                order.excluded = None;
                false
            });
        }

        let mut outcome = Ok(());
        for step in steps(order, storage.is_monitor_out()) {
            outcome = outcome.and(storage.take(step, &command).await);
        }
        tasks::report(outcome);
    }
}

impl NodeStorage {
    /// Whether the leader is moving this node's pods with replicated volumes away.
    pub(crate) fn is_excluded(&self) -> bool {
        self.faults.orders.borrow().excluded == Some(Scope::Machine)
    }

    pub(crate) fn is_monitor_out(&self) -> bool {
        self.exit_marker().exists()
    }

    /// It exists from before the monitor leaves the quorum until it has been told to return, for the next agent too.
    fn exit_marker(&self) -> PathBuf {
        self.paths.run.join("monitor-out")
    }

    async fn take(&self, step: Step, command: &Pending<bool>) -> Result<()> {
        let (osd, monitor) = self.local_daemons()?;

        match (step, osd, monitor) {
            (Step::ExitQuorum, _, Some(monitor)) => {
                std::fs::write(self.exit_marker(), "")?;
                self.set_participation(monitor, false, command).await
            }
            (Step::EnterQuorum, _, Some(monitor)) => {
                self.set_participation(monitor, true, command).await?;
                Ok(durable::remove(&self.exit_marker())?)
            }
            (Step::LetOsdIn { only_if_needed }, Some(osd), _) => {
                self.bridge.call("exclusion.let_in", json!([osd, only_if_needed])).await
            }
            _ => Ok(()),
        }
    }

    /// A hung monitor gets one command at a time, so that it runs them in order when it wakes.
    async fn set_participation(&self, monitor: String, participates: bool, command: &Pending<bool>) -> Result<()> {
        let paths = self.paths.clone();
        let send = async move {
            let prefix = if participates { "quorum enter" } else { "quorum exit" };
            if let Some(socket) = AdminSocket::of(&paths, &monitor).await? {
                socket.send(&json!({"prefix": prefix})).await?;
                tracing::info!("Ceph's monitor has run `{prefix}`");
            }
            Ok(participates)
        };

        let (result, _) = command.time(COMMAND_TIMEOUT, send).await;
        let is_done = result.context("Ceph's monitor does not respond")?? == participates;
        ensure!(is_done, "Ceph's monitor has only now run an earlier command");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemons_stay_out_only_while_the_leader_says_so() {
        let well = Order { excluded: None, is_monitor_serving: true, is_osd_waiting: false };
        let out = Order { excluded: None, is_monitor_serving: false, is_osd_waiting: true };
        let excluded = |scope, order| Some(Order { excluded: Some(scope), ..order });
        let let_in = |only_if_needed| Step::LetOsdIn { only_if_needed };

        for (case, order, has_exited, expected) in [
            ("healthy", Some(well), false, vec![]),
            ("taken out", excluded(Scope::Machine, out), false, vec![Step::ExitQuorum]),
            ("out", excluded(Scope::Machine, out), true, vec![]),
            ("the monitor has restarted", excluded(Scope::Machine, well), true, vec![Step::ExitQuorum]),
            ("only the monitor is out", excluded(Scope::Monitor, out), true, vec![let_in(false)]),
            ("readmitted", Some(out), true, vec![Step::EnterQuorum, let_in(false)]),
            ("no leader", None, true, vec![Step::EnterQuorum, let_in(true)]),
        ] {
            assert_eq!(steps(order, has_exited), expected, "{case}");
        }
    }
}
