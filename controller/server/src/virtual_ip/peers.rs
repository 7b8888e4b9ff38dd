//! Polls the other servers for their claims, while the cluster has a virtual IP.

use crate::ServerState;
use crate::state::virtual_ip::INTERVAL;
use skiff_client::grpc;
use skiff_daemon::tasks::{TaskResult, Tasks};
use skiff_proto::fleet as pb;
use skiff_store::MemberId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// After this, the next request uses a new connection instead of waiting for TCP's backoff.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn run(server: Arc<ServerState>) -> TaskResult {
    let mut address = server.virtual_ip.address.subscribe();
    let mut pollers = BTreeMap::new();

    loop {
        if server.virtual_ip.get().is_none() {
            pollers.clear();
            address.wait_for(Option::is_some).await?;
        }

        let others = server.store.members().into_iter().filter(|member| member.id != server.store.id());
        let others: Vec<_> = others.map(|member| (member.id, member.client_addr)).collect();
        pollers.retain(|peer, _| others.contains(peer));
        for (id, api) in others {
            pollers.entry((id, api.clone())).or_insert_with(|| {
                let tasks = Tasks::new(server.clone()).about(&api);
                tasks.spawn("virtual-ip-claim", move |server| poll(server, id, api.clone()));
                tasks
            });
        }
        sleep(INTERVAL).await;
    }
}

/// A server that does not respond is no error of this task: its claim expires.
async fn poll(server: Arc<ServerState>, id: MemberId, api: String) -> TaskResult {
    loop {
        let mut client = grpc::client(grpc::with_trust(&api, server.cluster_ca.trust(), Some(&server.own))?);
        while let Ok(Ok(progress)) = timeout(REQUEST_TIMEOUT, client.member_progress(pb::MembersRequest {})).await {
            let claim = progress.into_inner().virtual_ip.unwrap_or_default();
            server.virtual_ip.received.send_modify(|claims| {
                claims.insert(id, (Instant::now(), claim));
            });
            sleep(INTERVAL).await;
        }
        sleep(INTERVAL * 2).await;
    }
}
