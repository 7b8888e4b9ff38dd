//! Serves `skiff alerts`. No response contains a URL, or any text that may be one.

use super::endpoint;
use super::local_copy::LocalCopy;
use super::peers::{self, PeerError};
use super::stored::{self, Receivers};
use crate::ServerState;
use crate::messaging::router::Router;
use crate::state::features::Alerts;
use futures_util::future::join_all;
use skiff_alerts::{Ledger, Protocol as _};
use skiff_api::status::Status;
use skiff_routes::alerts::{self, AddRequest, Added, Format, Receiver, ReceiverStatus, Selection, TestResult};

const RECEIVERS_MAX: usize = 10;
const NAME_BYTES_MAX: usize = 32;

pub(crate) fn routes(router: &mut Router<Alerts>) {
    router.json(&alerts::LIST, async |call| list(&call.server).await);
    router.json(&alerts::ADD, async |call| add(&call.server, call.request).await).on_malformed(malformed);
    router.json(&alerts::REMOVE, async |call| remove(&call.server, call.request).await).on_malformed(malformed);
    router.json(&alerts::TEST, async |call| test(&call.server, call.request).await).on_malformed(malformed);

    router.json(&alerts::CLAIM, async |call| Ok(call.server.alert_claim.borrow().clone()));
    router
        .json(&alerts::PROBE, async |call| Ok(peers::probe(&call.server, call.request).await))
        .on_malformed(malformed);
    router
        .json(&alerts::FORWARD, async |call| Ok(peers::send_forwarded(&call.server, call.request).await))
        .on_malformed(malformed);
}

/// The parser's error could quote a URL.
fn malformed(_: &skiff_json::Error) -> Status {
    Status::bad_request("the request is malformed; use `skiff alerts`")
}

fn unavailable(error: anyhow::Error) -> Status {
    Status::service_unavailable(format!("{error:#}"))
}

/// The latest that this server knows, also without a quorum.
async fn latest_known(server: &ServerState) -> anyhow::Result<(Receivers, Ledger)> {
    if !*server.is_ready.borrow() {
        let copy = LocalCopy::read(server).await?;
        if copy.is_ahead_of_store(server) {
            return Ok((stored::decrypt(server, &copy.receivers)?, copy.ledger));
        }
    }
    Ok((stored::receivers(server).await?.value, stored::ledger(server).await?.value))
}

async fn list(server: &ServerState) -> Result<Vec<ReceiverStatus>, Status> {
    let (receivers, ledger) = latest_known(server).await.map_err(unavailable)?;

    let status = |(name, receiver): (String, Receiver)| ReceiverStatus {
        format: receiver.format,
        domain: endpoint::domain(&receiver.url),
        waiting: ledger.waiting_for(&name).count(),
        failure: ledger.failures.get(&name).cloned(),
        name,
    };
    Ok(receivers.into_iter().map(status).collect())
}

async fn add(server: &ServerState, request: AddRequest) -> Result<Added, Status> {
    let url = endpoint::parse_url(&request.url).map_err(Status::bad_request)?;
    let detect = || Format::detect(url.host_str().unwrap_or_default(), url.port(), url.path());
    let receiver =
        Receiver { url: request.url, format: request.format.unwrap_or_else(detect), ca_bundle: request.ca_bundle };

    // A request that cannot be stored must not leave a message that says it works.
    let name = request.name.as_deref();
    insert(&mut current(server).await?.value, name, &receiver)?;
    let sender = test_from_sender(server, &receiver).await?;

    let name = change(server, |receivers| insert(receivers, name, &receiver)).await?;
    tracing::info!(receiver = name, format = receiver.format.name(), "added a receiver of alerts");
    Ok(Added { name, format: receiver.format, server: sender })
}

/// Returns the name of the server whose message was accepted: the leader. COMPAT(0.3): those leaders send none.
async fn test_from_sender(server: &ServerState, receiver: &Receiver) -> Result<String, Status> {
    let leader = server.store.leadership().borrow().leader;
    let mut members = server.store.members();
    members.sort_by_key(|member| (Some(member.id) != leader, member.name.clone()));

    for member in members {
        match peers::test_from(server, &member.name, receiver).await {
            Ok(()) => return Ok(member.name),
            Err(PeerError::OlderRelease) => {}
            Err(PeerError::NoResponse(_)) if Some(member.id) != leader => {}
            Err(error) => {
                let format = receiver.format.name();
                let message = format!(
                    "nothing was added, because a test from {} in the format {format} failed: {error}",
                    member.name
                );
                return Err(Status::failure(502, "BadGateway", message));
            }
        }
    }
    Err(Status::service_unavailable("this server is not a member of the cluster yet; try again"))
}

/// Returns the receiver's name. Adding a URL again replaces its settings.
fn insert(receivers: &mut Receivers, name: Option<&str>, receiver: &Receiver) -> Result<String, Status> {
    let format = receiver.format.name();
    let known = receivers.iter().find(|(_, other)| other.url == receiver.url).map(|(name, _)| name.clone());
    let mut defaults = std::iter::once(format.to_owned()).chain((2..).map(|number| format!("{format}-{number}")));
    let unused = defaults.find(|name| !receivers.contains_key(name)).unwrap_or_default();
    let name = name.map(str::to_owned).or(known).unwrap_or(unused);

    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if name.len() > NAME_BYTES_MAX || !name.starts_with(char::is_alphanumeric) || !name.bytes().all(is_allowed) {
        return Err(Status::bad_request(format!(
            "a name has at most {NAME_BYTES_MAX} lowercase letters, digits and hyphens"
        )));
    }

    receivers.retain(|_, other| other.url != receiver.url);
    if receivers.contains_key(&name) {
        let message =
            format!("the receiver {name} has another URL; choose another name, or run `skiff alerts rm {name}`");
        return Err(Status::failure(409, "AlreadyExists", message));
    }
    if receivers.len() >= RECEIVERS_MAX {
        return Err(Status::bad_request(format!(
            "the limit is {RECEIVERS_MAX} receivers; remove one with `skiff alerts rm`"
        )));
    }

    receivers.insert(name.clone(), receiver.clone());
    Ok(name)
}

async fn remove(server: &ServerState, selection: Selection) -> Result<String, Status> {
    let name = selection.name.unwrap_or_default();
    change(server, |receivers| receivers.remove(&name).map(drop).ok_or_else(|| unknown(receivers))).await?;

    tracing::info!(receiver = name, "removed a receiver of alerts");
    Ok(name)
}

/// The requested name is left out, since it may be a URL.
fn unknown(receivers: &Receivers) -> Status {
    let names: Vec<_> = receivers.keys().map(String::as_str).collect();
    if names.is_empty() {
        return Status::bad_request("the cluster has no receiver of alerts; add one with `skiff alerts add URL`");
    }
    Status::bad_request(format!("no receiver has that name; the cluster has {}", names.join(", ")))
}

async fn current(server: &ServerState) -> Result<stored::Versioned<Receivers>, Status> {
    let no_quorum = |error| Status::service_unavailable(format!("changing receivers needs a quorum: {error}"));
    server.store.barrier().await.map_err(no_quorum)?;

    stored::receivers(server).await.map_err(unavailable)
}

async fn change<T>(server: &ServerState, edit: impl Fn(&mut Receivers) -> Result<T, Status>) -> Result<T, Status> {
    loop {
        let mut receivers = current(server).await?;
        let result = edit(&mut receivers.value)?;

        if stored::write_receivers(server, &receivers.value, receivers.revision).await.map_err(unavailable)? {
            return Ok(result);
        }
    }
}

/// Any server may have to send, so each one tests.
async fn test(server: &ServerState, selection: Selection) -> Result<Vec<TestResult>, Status> {
    let (receivers, _) = latest_known(server).await.map_err(unavailable)?;
    let mut names: Vec<_> = server.store.members().into_iter().map(|member| member.name).collect();
    names.sort();

    let selected =
        receivers.iter().filter(|(name, _)| selection.name.as_ref().is_none_or(|selected| selected == *name));
    let mut tests = Vec::new();
    for (receiver_name, receiver) in selected {
        for name in &names {
            tests.push(async move {
                let error = peers::test_from(server, name, receiver).await.err().map(|error| error.to_string());
                TestResult { receiver: receiver_name.clone(), server: name.clone(), error }
            });
        }
    }

    if tests.is_empty() {
        return Err(unknown(&receivers));
    }
    Ok(join_all(tests).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receivers_get_distinct_names() {
        let steps = [
            ("http://a", None, Ok("json")),
            ("http://b", None, Ok("json-2")),
            ("http://a", None, Ok("json")),
            ("http://a", Some("ops"), Ok("ops")),
            ("http://c", Some("ops"), Err(409)),
            ("http://c", Some("http://c"), Err(400)),
            ("http://c", Some(""), Err(400)),
        ];

        let mut receivers = Receivers::new();
        for (url, name, expected) in steps {
            let receiver = Receiver { url: url.into(), format: Format::Json, ca_bundle: String::new() };
            let added = insert(&mut receivers, name, &receiver).map_err(|status| status.code);
            assert_eq!(added, expected.map(String::from), "{url} {name:?}");
        }
        assert_eq!(receivers.keys().collect::<Vec<_>>(), ["json-2", "ops"]);
    }
}
