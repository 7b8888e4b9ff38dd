//! The pod `log` subresource, and the entry point for exec, attach and port-forward (`crate::protocol::stream`).

use super::container::{choose_container, target};
use crate::components::admission;
use crate::components::auth::authorize;
use crate::components::auth::rbac::Attributes;
use crate::components::call::Call;
use crate::handlers::state::State;
use crate::protocol::http::request::Query;
use crate::protocol::http::respond;
use crate::protocol::node::{LogOptions, NodeRequest, channel};
use crate::protocol::stream;
use crate::storage::keys;
use crate::storage::read::Consistency;
use axum::body::Body;
use axum::response::Response;
use http::request::Parts;
use jiff::{SignedDuration, Timestamp};
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;

pub async fn handle(state: &State, call: &mut Call, parts: &mut Parts) -> Result<Response, Status> {
    match call.info.subresource.as_str() {
        "log" => {
            let response = log(state, call).await?;
            if stream::body::is_websocket(parts) {
                return stream::body::send_as_messages(parts, response, false).await;
            }
            Ok(response)
        }
        "exec" | "attach" | "portforward" => {
            // These streams require the `create` verb, whatever the HTTP method.
            let mut attributes = Attributes::from(&call.info);
            if attributes.verb != "create" {
                attributes.verb = "create".into();
                authorize::require(&state.authorizer, &call.user, &attributes).await?;
            }
            admission::connect(&state.admission, call).await?;
            super::streams::handle(state, call, parts).await
        }
        _ => Err(Status::method_not_supported(&call.info.group, &call.info.resource, &call.info.verb)),
    }
}

/// Parses the log options of the pod `name` from the query.
fn log_options(query: &Query, name: &str) -> Result<LogOptions, Status> {
    let mut errors = Vec::new();
    let mut integer_at_least = |key: &str, minimum: i64| -> Result<Option<i64>, Status> {
        let value = query.integer(key)?;
        if let Some(value) = value.filter(|value| *value < minimum) {
            let detail = if minimum == 0 { "must be greater than or equal to 0" } else { "must be greater than 0" };
            errors.push(FieldError::invalid(key, value, detail));
        }
        Ok(value)
    };

    let tail = integer_at_least("tailLines", 0)?;
    let limit = integer_at_least("limitBytes", 1)?;
    let since_seconds = integer_at_least("sinceSeconds", 1)?;
    let since_time = since_time(query.text("sinceTime"))?;
    if since_seconds.is_some() && query.has("sinceTime") {
        errors.push(FieldError::forbidden("[]", "at most one of `sinceTime` or `sinceSeconds` may be specified"));
    }

    let stream = match query.text("stream") {
        "" => "All",
        stream => stream,
    };
    if !matches!(stream, "All" | "Stdout" | "Stderr") {
        errors.push(FieldError::not_supported("stream", stream, &["All", "Stderr", "Stdout"]));
    }
    if !errors.is_empty() {
        return Err(Status::invalid("", "PodLogOptions", name, &errors));
    }

    // On underflow, use the epoch, which includes all lines.
    let relative_since = since_seconds.map(|seconds| {
        Timestamp::now().checked_sub(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::UNIX_EPOCH)
    });
    Ok(LogOptions {
        follow: query.flag("follow"),
        previous: query.flag("previous"),
        timestamps: query.flag("timestamps"),
        tail_lines: tail.and_then(|lines| u64::try_from(lines).ok()),
        limit_bytes: limit.and_then(|bytes| u64::try_from(bytes).ok()),
        since: since_time.or(relative_since),
        stream: stream.to_string(),
    })
}

/// Parses an RFC 3339 time, the query form of metav1.Time. Empty and `null` yield None.
fn since_time(text: &str) -> Result<Option<Timestamp>, Status> {
    if matches!(text, "" | "null") {
        return Ok(None);
    }
    let layout = "2006-01-02T15:04:05Z07:00";
    let parse_error =
        |_: jiff::Error| format!("parsing time {text:?} as {layout:?}: it is not a time such as 2026-01-02T03:04:05Z");
    text.parse().map(Some).map_err(|error| Status::bad_request(parse_error(error)))
}

/// Checks the pod's status for a container that has run. Without a status, the node decides.
fn check_has_log(pod: &Value, container: &str, previous: bool) -> Result<(), Status> {
    let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
    let mut statuses = lists.iter().flat_map(|list| meta::list_at(pod, &["status", list]));
    let Some(status) = statuses.find(|status| meta::str_at(status, &["name"]) == container) else { return Ok(()) };

    let name = meta::name(pod);
    let has_run_before = meta::at(status, &["lastState", "terminated"]).is_some_and(Value::is_object);
    if previous {
        let message = format!("previous terminated container {container:?} in pod {name:?} not found");
        return if has_run_before { Ok(()) } else { Err(Status::bad_request(message)) };
    }

    let is_waiting = meta::at(status, &["state", "waiting"]).is_some_and(Value::is_object);
    if !is_waiting || has_run_before {
        return Ok(());
    }

    let detail = match meta::str_at(status, &["state", "waiting", "reason"]) {
        "ErrImagePull" => "image can't be pulled",
        "ImagePullBackOff" => "trying and failing to pull image",
        reason => reason,
    };
    Err(Status::bad_request(format!("container {container:?} in pod {name:?} is waiting to start: {detail}")))
}

async fn log(state: &State, call: &Call) -> Result<Response, Status> {
    let options = log_options(&call.query, call.name())?;
    let pod = state.must_read(&call.kind, call.namespace(), call.name(), Consistency::Linearizable).await?.decode();
    let container = choose_container(call, &pod)?;
    let node = meta::str_at(&pod, &["spec", "nodeName"]);
    if node.is_empty() {
        // The pod is not scheduled, so it has no log.
        let mut no_content = Response::default();
        *no_content.status_mut() = http::StatusCode::NO_CONTENT;
        return Ok(no_content);
    }

    check_has_log(&pod, &container, options.previous)?;
    let node_key = keys::object_of("", "nodes", "", node);
    if state.read_key(&node_key, Consistency::Local).await?.is_none() {
        return Err(Status::not_found("", "pods", node));
    }

    let request = NodeRequest::Logs { target: target(&pod, &container), options: options.clone() };
    let stream = state.dialer.nodes.open(node, request).await?;
    let frames =
        futures_util::stream::unfold((stream, options.limit_bytes), |(mut stream, mut remaining_bytes)| async move {
            if remaining_bytes == Some(0) {
                return None;
            }

            loop {
                let frame = stream.receive.recv().await?;
                match frame.channel {
                    channel::STDOUT | channel::STDERR => {
                        let mut data = frame.data;
                        if let Some(remaining_bytes) = &mut remaining_bytes {
                            let length = (*remaining_bytes).min(data.len() as u64);
                            data.truncate(length as usize);
                            *remaining_bytes -= length;
                        }
                        return Some((Ok::<_, std::io::Error>(data), (stream, remaining_bytes)));
                    }
                    channel::ERROR => {
                        let status: Status = skiff_json::from_slice(&frame.data).ok()?;
                        if status.status == "Success" {
                            return None;
                        }
                        return Some((Ok(format!("{}\n", status.message).into()), (stream, Some(0))));
                    }
                    _ => {}
                }
            }
        });
    Ok(respond::response(200, "text/plain", Body::from_stream(frames)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn log_options_handle_extreme_numbers() {
        let check = |query: &str, expected: Result<(), &str>| {
            let query = crate::protocol::http::request::Query::parse(query);
            let found = log_options(&query, "p").map(drop).map_err(|status| status.message);
            match expected {
                Ok(()) => assert_eq!(found, Ok(()), "{query:?}"),
                Err(fragment) => assert!(found.as_ref().is_err_and(|m| m.contains(fragment)), "{query:?}: {found:?}"),
            }
        };

        for key in ["sinceSeconds", "tailLines", "limitBytes"] {
            check(&format!("{key}=9223372036854775807"), Ok(()));
            check(&format!("{key}=9223372036854775808"), Err("value out of range"));
            check(&format!("{key}=-9223372036854775808"), Err("must be greater than"));
            check(&format!("{key}=x"), Err("invalid syntax"));
        }

        check("tailLines=0", Ok(()));
        check("sinceSeconds=0", Err("sinceSeconds: Invalid value: 0: must be greater than 0"));
        check("limitBytes=0", Err("limitBytes: Invalid value: 0: must be greater than 0"));
        check("sinceTime=0001-01-01T00:00:00Z", Ok(()));
        check("sinceTime=9999-12-30T00:00:00Z", Ok(()));
        check("sinceTime=yesterday", Err("parsing time \"yesterday\""));
    }

    #[test]
    fn a_log_needs_a_container_that_ran() {
        let check = |state: Value, last_state: Value, previous: bool, expected: Option<&str>| {
            let pod = json!({
                "metadata": {"name": "p"},
                "status": {"containerStatuses": [{"name": "c", "state": state, "lastState": last_state}]},
            });
            let message = check_has_log(&pod, "c", previous).err().map(|s| s.message);
            assert_eq!(message.as_deref(), expected);
            assert!(check_has_log(&pod, "without a status", previous).is_ok());
        };

        let waiting = json!({"waiting": {"reason": "ContainerCreating"}});
        let terminated = json!({"terminated": {"exitCode": 1}});
        check(json!({"running": {}}), json!({}), false, None);
        check(terminated.clone(), json!({}), false, None);
        check(waiting.clone(), terminated.clone(), false, None);
        check(
            waiting.clone(),
            json!({}),
            false,
            Some("container \"c\" in pod \"p\" is waiting to start: ContainerCreating"),
        );
        check(waiting, terminated, true, None);
        check(
            json!({"running": {}}),
            json!({}),
            true,
            Some("previous terminated container \"c\" in pod \"p\" not found"),
        );
    }
}
