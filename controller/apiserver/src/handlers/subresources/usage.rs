//! The `metrics.k8s.io` API: current resource usage of nodes and pods. The same query is run against the Nodes or Pods,
//! so selectors behave identically.

use crate::components::call::{Body, Call};
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::handlers::verbs::read;
use crate::protocol::http::list::List;
use crate::protocol::http::request::RequestInfo;
use crate::storage::encode::Stored;
use skiff_api::status::Status;
use skiff_objects::usage::{node_metrics, pod_metrics};

pub async fn handle(state: &State, call: &Call) -> Result<Reply, Status> {
    let kind = call.kinds.by_resource("", "v1", &call.info.resource).ok_or_else(Status::no_such_resource)?;
    let object_call = Call {
        user: call.user.clone(),
        info: RequestInfo { group: String::new(), version: "v1".into(), ..call.info.clone() },
        kind,
        kinds: call.kinds.clone(),
        query: call.query.clone(),
        body: Body::Empty,
        agent: call.agent.clone(),
        fence: call.fence,
        warnings: Vec::new(),
        annotations: Vec::new(),
        audit_body: Default::default(),
    };

    let usage = state.usage();
    let now = state.now();
    let to_metrics = |object: &Stored| {
        let build_metrics = if call.kind.kind == "NodeMetrics" { node_metrics } else { pod_metrics };
        let metrics = build_metrics(&object.decode(), &usage, now)?;
        let bytes = Stored::encode(&metrics, &call.kind.kind, &call.kind.api_version());
        Some(Stored { bytes, revision: object.revision })
    };

    let reply = if call.info.verb == "get" {
        read::get(state, &object_call).await?
    } else {
        read::list(state, &object_call).await?
    };
    match reply {
        Reply::Object { object, .. } => {
            let object = to_metrics(&object).ok_or_else(|| call.not_found())?;
            Ok(Reply::ok(&call.kind, object))
        }
        Reply::List(list) => {
            let list = list.decrypt()?;
            let items = list.items.iter().filter_map(to_metrics).collect();
            Ok(Reply::List(List { kind: call.kind.clone(), items, ..list }.into()))
        }
        other => Ok(other),
    }
}
