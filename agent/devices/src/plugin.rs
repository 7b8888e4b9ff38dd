//! What a plugin is asked. It is somebody else's program: every call ends in time, and no answer is trusted to be whole.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status, Streaming};

use crate::ledger::Candidates;
use crate::pb::device_plugin_client::DevicePluginClient;
use crate::pb::{Allocation, Choice, Choices, DeviceList, Empty, Ids, IdsOfContainers, Options};

/// For each call; what plugins are told that they have before a container's start.
const PATIENCE: Duration = Duration::from_secs(30);
/// Some register a moment before they listen.
const DIAL_AGAIN: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Plugin {
    client: DevicePluginClient<Channel>,
    pub options: Options,
}

async fn ask<T>(what: &str, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    match tokio::time::timeout(PATIENCE, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(format!("its plugin failed at {what}: {:.500}", status.message())),
        Err(_) => Err(format!("its plugin did not answer {what} within {PATIENCE:?}")),
    }
}

impl Plugin {
    /// The plugin, and its devices from now on.
    pub async fn dial(socket: &Path) -> Result<(Plugin, Streaming<DeviceList>), String> {
        let endpoint =
            Endpoint::from_shared(format!("unix://{}", socket.display())).map_err(|error| error.to_string())?;
        let dial = async {
            loop {
                match endpoint.connect().await {
                    Ok(channel) => return Ok(Response::new(channel)),
                    Err(_) => tokio::time::sleep(DIAL_AGAIN).await,
                }
            }
        };
        let mut client = DevicePluginClient::new(ask("at its socket", dial).await?);
        let options = ask("GetDevicePluginOptions", client.get_device_plugin_options(Empty {})).await?;
        // The answer begins with the first list, which may take as long as the hardware does.
        let lists = client.list_and_watch(Empty {}).await;
        let lists = lists.map_err(|status| format!("its plugin failed at ListAndWatch: {:.500}", status.message()))?;
        Ok((Plugin { client, options }, lists.into_inner()))
    }

    pub async fn preferred(&mut self, of: &Candidates, count: usize) -> Result<BTreeSet<String>, String> {
        if !self.options.get_preferred_allocation_available || of.inherited.len() >= count {
            return Ok(BTreeSet::new());
        }
        let available = [of.inherited.as_slice(), &of.free].concat();
        let choice = Choice { available, must_include: of.inherited.clone(), size: count as i32 };
        let call = self.client.get_preferred_allocation(Choices { containers: vec![choice] });
        Ok(ask("GetPreferredAllocation", call).await?.containers.into_iter().flat_map(|one| one.ids).collect())
    }

    pub async fn allocate(&mut self, ids: Vec<String>) -> Result<Allocation, String> {
        let answer = ask("Allocate", self.client.allocate(IdsOfContainers { containers: vec![Ids { ids }] })).await?;
        Ok(answer.containers.into_iter().next().ok_or("its plugin answered Allocate with nothing")?)
    }

    pub async fn pre_start(&mut self, ids: Vec<String>) -> Result<(), String> {
        ask("PreStartContainer", self.client.pre_start_container(Ids { ids })).await.map(|_| ())
    }
}
