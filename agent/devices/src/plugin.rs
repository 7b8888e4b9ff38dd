//! gRPC client for a device plugin. Plugins are untrusted: every call has a timeout, and responses may be incomplete.

use crate::ledger::Candidates;
use crate::pb::device_plugin_client::DevicePluginClient;
use crate::pb::{Allocation, Choice, Choices, DeviceList, Empty, Ids, IdsOfContainers, Options};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status, Streaming};

/// Per-call timeout, equal to the documented limit for `PreStartContainer`.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Some plugins register just before they start listening.
const DIAL_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Plugin {
    client: DevicePluginClient<Channel>,
    pub options: Options,
}

async fn call_with_timeout<T>(
    operation: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, String> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(format!("its plugin failed at {operation}: {:.500}", status.message())),
        Err(_) => Err(format!("its plugin did not respond to {operation} within {CALL_TIMEOUT:?}")),
    }
}

impl Plugin {
    /// Connects to the plugin and opens its device list stream.
    pub async fn dial(socket: &Path) -> Result<(Plugin, Streaming<DeviceList>), String> {
        let endpoint =
            Endpoint::from_shared(format!("unix://{}", socket.display())).map_err(|error| error.to_string())?;
        let dial = async {
            loop {
                match endpoint.connect().await {
                    Ok(channel) => return Ok(Response::new(channel)),
                    Err(_) => tokio::time::sleep(DIAL_RETRY_DELAY).await,
                }
            }
        };

        let mut client = DevicePluginClient::new(call_with_timeout("at its socket", dial).await?);
        let options = call_with_timeout("GetDevicePluginOptions", client.get_device_plugin_options(Empty {})).await?;

        // No timeout: the response starts with the first list, which depends on hardware discovery.
        let lists = client.list_and_watch(Empty {}).await;
        let lists = lists.map_err(|status| format!("its plugin failed at ListAndWatch: {:.500}", status.message()))?;
        Ok((Plugin { client, options }, lists.into_inner()))
    }

    pub async fn preferred(&mut self, candidates: &Candidates, count: usize) -> Result<BTreeSet<String>, String> {
        if !self.options.get_preferred_allocation_available || candidates.inherited.len() >= count {
            return Ok(BTreeSet::new());
        }

        let available = [candidates.inherited.as_slice(), &candidates.free].concat();
        let choice = Choice { available, must_include: candidates.inherited.clone(), size: count as i32 };
        let call = self.client.get_preferred_allocation(Choices { containers: vec![choice] });
        let response = call_with_timeout("GetPreferredAllocation", call).await?;
        Ok(response.containers.into_iter().flat_map(|container| container.ids).collect())
    }

    pub async fn allocate(&mut self, ids: Vec<String>) -> Result<Allocation, String> {
        let response =
            call_with_timeout("Allocate", self.client.allocate(IdsOfContainers { containers: vec![Ids { ids }] }))
                .await?;
        Ok(response.containers.into_iter().next().ok_or("its plugin returned an empty Allocate response")?)
    }

    pub async fn pre_start(&mut self, ids: Vec<String>) -> Result<(), String> {
        call_with_timeout("PreStartContainer", self.client.pre_start_container(Ids { ids })).await.map(|_| ())
    }
}
