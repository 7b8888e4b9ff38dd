//! The connections to all servers, on which any of them may call this node.

use super::failures::StreamFailures;
use super::{Link, RETRY};
use skiff_client::grpc;
use skiff_daemon::tasks::{TaskResult, Tasks};
use skiff_proto::fleet as pb;
use std::collections::BTreeMap;
use std::sync::Weak;

impl Link {
    /// Maintains a heartbeat task and a call listener for every server.
    pub async fn connect_to_all_servers(self) -> TaskResult {
        let mut servers = self.inner.servers.subscribe();
        let mut server_tasks: BTreeMap<String, Tasks<(Link, String)>> = BTreeMap::new();
        loop {
            let advertised = servers.borrow_and_update().clone();
            server_tasks.retain(|addr, _| advertised.contains(addr));
            self.inner.connected.lock().retain(|addr, _| advertised.contains(addr));
            self.inner.connection_changes.send_replace(());
            for addr in advertised {
                server_tasks.entry(addr.clone()).or_insert_with(|| {
                    let tasks = Tasks::new((self.clone(), addr.clone())).about(addr);
                    tasks.spawn("heartbeat", |(link, addr)| link.beat(addr));
                    tasks.spawn("calls", |(link, addr)| link.listen_for_calls(addr));
                    tasks
                });
            }
            servers.changed().await?;
        }
    }

    async fn listen_for_calls(self, addr: String) -> TaskResult {
        let mut failures = StreamFailures::default();
        loop {
            self.wait_while_foreign(&addr).await;
            let result = self.receive_calls(&addr, &mut failures).await;
            if self.inner.connected.lock().remove(&addr).is_some() {
                self.inner.connection_changes.send_replace(());
            }

            if let Err(error) = result {
                let is_server_up = self.has_session() && *self.inner.current.lock() == addr;
                failures.record(&error, is_server_up);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn receive_calls(&self, addr: &str, failures: &mut StreamFailures) -> anyhow::Result<()> {
        let mut redial = self.inner.redial.subscribe();
        let mut servers = self.inner.servers.subscribe();
        let is_only_server = servers.borrow().len() == 1;
        let channel = if is_only_server { self.quiet_channel(addr, Weak::new()) } else { self.channel(addr) }?;
        // It connects at its first use.
        let patient_channel = self.patient_channel(addr)?;
        let mut calls = grpc::client(channel.clone()).calls(self.pinned(pb::Hello::default())).await?.into_inner();
        self.inner.connected.lock().insert(addr.to_owned(), channel.clone());
        self.inner.connection_changes.send_replace(());
        failures.clear();

        loop {
            let call = tokio::select! {
                call = calls.message() => call?,
                // Streams on the old connection stay open after a reconnect.
                _ = redial.changed() => None,
                _ = servers.wait_for(|servers| servers.len() > 1), if is_only_server => None,
            };
            let Some(call) = call else { return Ok(()) };
            let response_channel = if outlasts_pauses(&call) { &patient_channel } else { &channel };
            self.inner.calls.send((response_channel.clone(), call)).await?;
        }
    }
}

/// Whether the stream of a call must survive a pause of the server or the network. The connection that brings the calls
/// fails after 2 s, to notice a lost server, which would end a backup or a shell on a busy machine.
fn outlasts_pauses(call: &pb::Call) -> bool {
    use pb::call::Kind;
    match call.kind {
        Some(Kind::Logs(_) | Kind::Exec(_) | Kind::Attach(_) | Kind::PortForward(_) | Kind::Admin(_)) => true,
        // A former leader's request must not reach a volume's driver late, and the kubelet API serves health checks.
        Some(Kind::Driver(_) | Kind::Http(_)) | None => false,
    }
}
