//! Plans `skiff volume move --class`.

use super::plan::{Group, Plan, Planner, lost_restore_points, remarks};
use crate::replicated::{self, Pool};
use crate::volumes;
use skiff_client::Api;
use skiff_storage::volume_classes::Class;
use skiff_storage::volume_moves::{Amount, MovedVolume};
use skiff_storage::volume_restores::ReplicatedAction;
use skiff_view::View;

pub async fn to_replicated(api: &Api, view: &View, volume: MovedVolume, from: &str) -> anyhow::Result<Plan> {
    let pool = Pool::load(api).await?;
    pool.machine()?;
    pool.check_space(volume.size_bytes())?;

    let size: Amount = volumes::survey(api, from, &[&volume.directory]).await?.used.into_values().sum();
    replicated::check_fits(&volume, size.bytes)?;

    let group = Group::alone(view, volume, from)?;
    let mut remarks = remarks(view, &group.pods);
    remarks.extend(lost_restore_points(api, &group.volumes).await);

    Ok(Plan { group, to: String::new(), class: Some(Class::Replicated), size, remarks })
}

/// Without `to`, the volume goes to the node of its pod, or if it has none to the node with the most space.
pub async fn to_local(
    api: &Api,
    planner: &mut Planner<'_>,
    volume: MovedVolume,
    to: Option<String>,
) -> anyhow::Result<Plan> {
    let pool = Pool::load(api).await?;
    let machine = pool.machine()?;
    let view = &planner.cluster.view;
    let group = Group::alone(view, volume.clone(), "replicated storage")?;

    let current = group.pods.iter().find_map(|pod| view.pods.get(pod)?.node.as_deref()).map(String::from);
    let size = replicated::call(api, current.as_deref().unwrap_or(machine), &volume, ReplicatedAction::Measure).await?;
    if to.is_some() && to != current {
        for pod in &group.pods {
            planner.check_unpinned(pod)?;
        }
    }

    let schedulable =
        view.nodes.iter().filter(|(_, node)| node.spec.as_ref().is_none_or(|spec| spec.unschedulable != Some(true)));
    let candidates =
        to.or(current).map_or_else(|| schedulable.map(|(key, _)| key.name.clone()).collect(), |node| vec![node]);
    Ok(Plan { class: Some(Class::LocalPath), ..planner.choose_node(group, size, &candidates).await? })
}
