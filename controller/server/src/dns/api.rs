//! Serves `skiff dns`. No response contains the token.

use super::stored::{self, Account};
use crate::ServerState;
use crate::messaging::router::Router;
use crate::state::features::DnsRecords;
use skiff_api::status::Status;
use skiff_dns_records::{Owner, Provider};
use skiff_reconcile::records;
use skiff_routes::Empty;
use skiff_routes::dns::{self, Enable};

pub(crate) fn routes(router: &mut Router<DnsRecords>) {
    router.json(&dns::STATUS, async |call| status(&call.server).await.map_err(unavailable));
    router.json(&dns::DISABLE, async |call| disable(&call.server).await);
    router
        .json(&dns::ENABLE, async |call| enable(&call.server, call.request).await)
        .on_malformed(|_| Status::bad_request("the request is malformed; use `skiff dns enable`"));
}

fn unavailable(error: anyhow::Error) -> Status {
    Status::service_unavailable(format!("{error:#}"))
}

async fn status(server: &ServerState) -> anyhow::Result<dns::Status> {
    let settings = stored::account(server).await?.map(|(_, account)| account.settings);
    let api_name = settings.as_ref().and_then(|settings| settings.api_name.as_deref());
    let api_name_is_site =
        api_name.is_some_and(|name| !records::hosts(&server.view.read(), |host| host == name).is_empty());

    Ok(dns::Status { settings, api_name_is_site, ..stored::status(server).await? })
}

async fn enable(server: &ServerState, Enable { settings, token }: Enable) -> Result<u64, Status> {
    let no_quorum = |error| Status::service_unavailable(format!("changing the DNS provider needs a quorum: {error}"));
    server.store.barrier().await.map_err(no_quorum)?;

    let mut owner = Owner { cluster_id: server.store.cluster_id(), ..Owner::default() };
    if let Some((_, former)) = stored::account(server).await.map_err(unavailable)? {
        owner.predecessors = former.owner.predecessors;
        owner.predecessors.insert(former.owner.cluster_id);
        owner.predecessors.remove(&owner.cluster_id);
    }

    let provider = Provider::new(settings.clone(), owner.clone(), &token);
    let provider = provider.map_err(|error| Status::bad_request(error.to_string()))?;
    for zone in &settings.zones {
        if let Err(error) = provider.test(zone).await {
            let test = format!("a test of {zone} at {} from {}", settings.endpoint, server.options.name);
            return Err(Status::failure(
                502,
                "BadGateway",
                format!("nothing was changed, because {test} failed: {error}"),
            ));
        }
    }

    stored::write_account(server, Some(&Account { settings, owner, token })).await.map_err(unavailable)
}

async fn disable(server: &ServerState) -> Result<Empty, Status> {
    stored::write_account(server, None).await.map(|_| Empty {}).map_err(unavailable)
}
