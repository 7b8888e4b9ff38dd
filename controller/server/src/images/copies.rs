//! Finds the images that only one server has, which its removal would lose.

use super::catalog;
use super::replicate::{lookup_on, others};
use crate::messaging::router::Router;
use crate::state::features::Images;
use crate::state::images::blocking;
use skiff_api::status::Status;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet::ImageRecord;
use skiff_routes::images::{ByServer, UNCOPIED};
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::transport::Channel;

pub(crate) fn routes(router: &mut Router<Images>) {
    router.json(&UNCOPIED, async |call| {
        only_copies(&call.server).await.map_err(|error| Status::service_unavailable(error.to_string()))
    });
}

/// The images that each server alone has.
pub(crate) async fn only_copies(server: &Arc<Images>) -> Result<ByServer, NodeApiError> {
    Ok(uncopied(&survey(server).await?))
}

async fn survey(server: &Arc<Images>) -> Result<ByServer, NodeApiError> {
    let records = catalog::all(&server.store).await?;
    let queries = others(server).into_iter().map(|(name, channel)| held_by(name, channel, &records));
    let mut held = ByServer::from_iter(futures_util::future::join_all(queries).await);

    let images = server.images.clone();
    let own = blocking(move || {
        Ok(records.into_iter().filter(|record| images.has_all_of(record)).map(|record| record.reference).collect())
    });
    held.insert(server.options.name.clone(), own.await?);
    Ok(held)
}

/// The copies of a server that does not respond do not count.
async fn held_by(name: String, channel: Channel, records: &[ImageRecord]) -> (String, BTreeSet<String>) {
    let mut held = BTreeSet::new();
    for record in records {
        match lookup_on(channel.clone(), &record.reference).await {
            Ok(Some(copy)) if copy.manifest == record.manifest => _ = held.insert(record.reference.clone()),
            Ok(_) => {}
            Err(status) => {
                tracing::debug!(server = name, "cannot list the server's images: {}", status.message());
                break;
            }
        }
    }
    (name, held)
}

fn uncopied(held: &ByServer) -> ByServer {
    let has_one_copy = |image: &&String| held.values().filter(|images| images.contains(*image)).count() == 1;
    held.iter().map(|(name, images)| (name.clone(), images.iter().filter(has_one_copy).cloned().collect())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an image.
    #[test]
    fn a_second_copy_on_any_server_is_enough() {
        let by_server = |lists: [&str; 3]| -> ByServer {
            let names = ["s1", "s2", "s3"].map(String::from);
            names.into_iter().zip(lists.map(|images| images.chars().map(String::from).collect())).collect()
        };

        for (held, expected) in
            [(["ab", "a", "b"], ["", "", ""]), (["ab", "", ""], ["ab", "", ""]), (["ab", "bc", ""], ["a", "c", ""])]
        {
            assert_eq!(uncopied(&by_server(held)), by_server(expected), "{held:?}");
        }
    }
}
