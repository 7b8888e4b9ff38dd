//! The stream with one server at a time, which brings the node's state and takes its reports.

use super::status::is_status_stale;
use super::{Link, RETRY};
use crate::membership::enrol::remember_servers;
use crate::membership::removed::NodeRemoved;
use crate::tables::Tables;
use anyhow::Context as _;
use skiff_client::cluster_id::ServerCluster;
use skiff_client::grpc;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_proto::object_updates::{ObjectUpdate, Reassembler};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Interval at which the node's conditions are resent, as by the kubelet. Each time is a write to every server's disk.
const STATUS_EVERY: Duration = Duration::from_secs(300);
/// Interval at which the causes of a lasting outage are updated.
const OUTAGE_REPORT_EVERY: Duration = Duration::from_secs(60);
/// A stream that is blocked for this long is abandoned.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Marks the error of a server whose state is older than this node's.
#[derive(Debug)]
struct ServerBehind;

impl std::fmt::Display for ServerBehind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the server has an older state than this node")
    }
}

impl Link {
    /// Runs sessions in a loop, rotating through the servers.
    pub async fn session_loop(self) -> TaskResult {
        let mut server_index = 0;
        let mut reported_at = Instant::now();

        loop {
            let servers = self.addresses();
            let addr = &servers[server_index % servers.len()];
            let mut should_retry_server = false;
            let mut fresher = self.inner.fresher_server.subscribe();
            let result = tokio::select! {
                result = self.session(addr) => result,
                changed = fresher.changed() => changed.map(|()| fresher.mark_changed()).map_err(Into::into),
            };
            if self.inner.has_session.swap(false, Ordering::Relaxed) {
                self.inner.tokens.lock().clear();
            }

            match result {
                Ok(()) => tracing::debug!(addr, "session closed"),
                Err(error) if error.is::<NodeRemoved>() => self.handle_rejection(addr, &error).await,
                Err(error) => should_retry_server = self.note_failure(addr, &error, &mut reported_at),
            }

            // Servers may have joined during the session, and the next index could then be the same, dead server.
            server_index = self.addresses().iter().position(|server| server == addr).unwrap_or(server_index);
            server_index += usize::from(!should_retry_server);
            if fresher.has_changed()? {
                let position = self.addresses().iter().position(|server| *server == *fresher.borrow());
                server_index = position.unwrap_or(server_index);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns whether to try the same server again.
    fn note_failure(&self, addr: &str, error: &anyhow::Error, reported_at: &mut Instant) -> bool {
        tracing::debug!(addr, "session failed: {error:#}");
        let addresses = self.addresses();
        let mut outage = self.inner.outage.lock();

        let new_outage = outage.fail(addr, error.root_cause().to_string(), &addresses);
        let ongoing_outage = || outage.describe(&addresses).filter(|_| reported_at.elapsed() > OUTAGE_REPORT_EVERY);
        if let Some(causes) = new_outage.or_else(ongoing_outage) {
            let message =
                format!("no server is reachable ({causes}); pods, Services, DNS and Ingress keep their last state");
            tasks::report_error(&message);
            *reported_at = Instant::now();
        }

        error.is::<ServerBehind>() && outage.note_behind(&addresses)
    }

    fn note_connected(&self, addr: &str) {
        *self.inner.current.lock() = addr.to_owned();
        self.inner.has_session.store(true, Ordering::Relaxed);
        tracing::debug!(addr, "session opened");
        tasks::report_success();

        if self.inner.outage.lock().end() {
            tracing::info!("connected to the server at {addr} again");
        }
    }

    async fn session(&self, addr: &str) -> anyhow::Result<()> {
        let inner = &self.inner;
        let mut redial = inner.redial.subscribe();
        let (sender, outgoing) = mpsc::channel(64);

        let object = inner.machine.object(&inner.state.lock());
        let node = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let is_restored = inner.outage.lock().is_restored(&self.addresses());
        let revision = if is_restored { 0 } else { inner.tables.borrow().desired.revision };
        let capabilities = skiff_proto::capabilities::of_agent();
        let register = pb::Register { node, node_json: object.to_string().into(), revision, capabilities };
        sender.send(pb::FromAgent { message: Some(Up::Register(register)) }).await?;

        let mut client = grpc::client(self.channel(addr)?);
        let to_error = |status: &tonic::Status| match status.code() {
            tonic::Code::Unauthenticated => NodeRemoved(status.message().to_owned()).into(),
            tonic::Code::AlreadyExists => self.halt_as_duplicate(status),
            tonic::Code::OutOfRange => grpc::status_to_error(addr, status).context(ServerBehind),
            _ => grpc::status_to_error(addr, status),
        };
        let response = client.session(self.pinned(ReceiverStream::new(outgoing))).await;
        let response =
            response.inspect_err(|status| self.note_cluster_of(status)).map_err(|status| to_error(&status))?;
        let cluster = ServerCluster::of(response.metadata());
        let mut incoming = response.into_inner();

        inner.outbox.lock().start_session();
        inner.wake.notify_one();
        let send_messages = self.clone().send_loop(sender);

        let receive_messages = async {
            let mut decoder = Reassembler::default();
            let mut is_first = true;
            loop {
                match incoming.message().await {
                    Ok(Some(message)) => {
                        if is_first {
                            is_first = false;
                            self.pin_first_cluster(&cluster);
                            self.note_connected(addr);
                        }
                        self.handle_message(&mut decoder, message).context("decoding a server message")?;
                    }
                    Ok(None) => return Ok(()),
                    Err(status) => return Err(to_error(&status)),
                }
            }
        };

        tokio::select! {
            result = receive_messages => result,
            result = send_messages => result,
            _ = redial.changed() => Ok(()),
        }
    }

    fn handle_message(&self, decoder: &mut Reassembler, message: pb::ToAgent) -> Result<(), prost::DecodeError> {
        use pb::to_agent::Message;
        match message.message {
            Some(Message::Welcome(welcome)) => {
                if !welcome.servers.is_empty() && *self.inner.servers.borrow() != welcome.servers {
                    if let Err(error) = remember_servers(&self.inner.dir, &welcome.servers) {
                        tracing::warn!("could not store the server addresses: {error:#}");
                    }
                    self.inner.servers.send_replace(welcome.servers.clone());
                }

                self.update_trust(&welcome);
                self.check_pod_range(&welcome);
                self.inner.rejections.lock().accepted();
                self.inner.welcome.send_replace(Some(welcome));
            }
            Some(Message::Objects(_)) if self.is_halted() => {}
            Some(Message::Objects(part)) => {
                if let Some(update) = decoder.push(part)? {
                    self.apply_update(&update);
                }
            }
            Some(Message::Token(response)) => {
                if let Some(waiter) = self.inner.tokens.lock().remove(&response.id) {
                    let result = if response.error.is_empty() { Ok(response.token) } else { Err(response.error) };
                    let _ = waiter.send(result);
                }
            }
            None => {}
        }
        Ok(())
    }

    fn apply_update(&self, update: &ObjectUpdate) {
        let mut tables = Tables::clone(&self.inner.tables.borrow());
        tables.apply(&update.objects, update.revision, update.complete);
        self.inner.outbox.lock().observe(&tables.desired, &update.objects);
        let is_ready = self.inner.state.lock().is_ready();
        let needs_correction = is_status_stale(&tables, self.inner.machine.name(), is_ready, &update.objects);
        let tables = Arc::new(tables);
        let before = self.inner.tables.send_replace(tables.clone());
        self.leave_faulty_server(&before, &tables, &update.objects);
        if needs_correction || self.inner.outbox.lock().has_overwritten() {
            self.inner.corrections.lock().schedule(Instant::now());
        }
        self.inner.wake.notify_one();
    }

    /// Sends queued messages for the duration of the session.
    async fn send_loop(self, sender: mpsc::Sender<pb::FromAgent>) -> anyhow::Result<()> {
        let mut resend_at = Instant::now() + STATUS_EVERY;
        let mut is_stalled = self.inner.is_stalled.subscribe();
        loop {
            let messages = self.inner.outbox.lock().take();
            for message in messages {
                let message = pb::FromAgent { message: Some(message) };
                tokio::time::timeout(SEND_TIMEOUT, sender.send(message)).await??;
            }

            // A stalled node sends no heartbeats, so the leader is right to report it as lost.
            let may_correct = !*is_stalled.borrow_and_update();
            let correct_at = self.inner.corrections.lock().next;
            tokio::select! {
                () = self.inner.wake.notified() => {}
                changed = is_stalled.changed() => changed?,
                () = tokio::time::sleep_until(correct_at.unwrap_or(resend_at).into()), if may_correct => {
                    resend_at = Instant::now() + STATUS_EVERY;
                    self.inner.corrections.lock().mark_sent(Instant::now());
                    self.inner.outbox.lock().resend_overwritten();
                    self.send_status(&self.inner.state.lock());
                }
            }
        }
    }
}
