//! Health checks of an etcd member, over the gRPC health protocol and HTTP.

use crate::api::EtcdApi;
use skiff_proto::health as pb;
use skiff_store::AlarmKind;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// A slower read marks the member as unhealthy.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

impl EtcdApi {
    /// The reason the member cannot serve, or `None` if it is healthy.
    pub(crate) async fn unhealthy(&self) -> Option<String> {
        if let Some(alarm) = self.store.alarms().first() {
            let kind = match alarm.kind {
                AlarmKind::NoSpace => "NOSPACE",
                AlarmKind::Corrupt => "CORRUPT",
            };
            return Some(format!("ALARM {kind}"));
        }
        if self.store.leadership().borrow().leader.is_none() {
            return Some("RAFT NO LEADER".into());
        }
        match tokio::time::timeout(READ_TIMEOUT, self.store.barrier()).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("READ {error}")),
            Err(_) => Some("READ took too long".into()),
        }
    }

    pub(crate) async fn check_health(
        &self,
        _: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<pb::HealthCheckResponse>, Status> {
        Ok(Response::new(self.serving_status()))
    }

    fn serving_status(&self) -> pb::HealthCheckResponse {
        use pb::health_check_response::ServingStatus;
        let is_serving = self.store.leadership().borrow().leader.is_some() && self.store.failure().borrow().is_none();
        let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        pb::HealthCheckResponse { status: status as i32 }
    }
}

#[tonic::async_trait]
impl pb::health_server::Health for EtcdApi {
    async fn check(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<pb::HealthCheckResponse>, Status> {
        self.check_health(request).await
    }

    type WatchStream = ReceiverStream<Result<pb::HealthCheckResponse, Status>>;

    async fn watch(&self, _: Request<pb::HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (responses, stream) = mpsc::channel(4);
        let api = self.clone();
        tokio::spawn(async move {
            let mut leadership = api.store.leadership();
            let mut failure = api.store.failure();
            let mut last_sent = None;
            loop {
                let response = api.serving_status();
                if last_sent != Some(response.status) {
                    last_sent = Some(response.status);
                    if responses.send(Ok(response)).await.is_err() {
                        return;
                    }
                }

                tokio::select! {
                    changed = leadership.changed() => if changed.is_err() { return },
                    changed = failure.changed() => if changed.is_err() { return },
                    () = responses.closed() => return,
                }
            }
        });

        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
