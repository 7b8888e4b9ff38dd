//! Compares a part of a backup with the cluster, and lists what to restore and where. It changes nothing.

use super::decide::{ClaimAction, Situation, Step};
use super::restore::{Restore, Target};
use super::saved::Saved;
use super::transfer::{self, is_up};
use crate::data::Data;
use anyhow::{Context as _, bail, ensure};
use skiff_backup::VolumeCopy;
use skiff_client::Api;
use skiff_client::kinds::Namespace;
use skiff_console::units::binary_bytes;
use skiff_json::Value;
use skiff_operations::replicated::{self, Pool};
use skiff_storage::volume_moves::Amount;
use skiff_storage::volume_restores::{Action, ReplicatedAction};
use skiff_types::meta;
use skiff_view::View;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Plan<'a> {
    /// The objects to create, in order.
    pub missing: Vec<&'a Saved>,
    /// The UIDs of the objects that exist, by their UID in the backup.
    pub existing: BTreeMap<&'a str, String>,
    pub claims: Vec<Claim<'a>>,
    /// The claims that are left without a volume.
    pub without_data: Vec<String>,
    pub warnings: Vec<String>,
}

pub struct Claim<'a> {
    pub saved: &'a Saved,
    pub live: Option<Value>,
    pub action: ClaimAction,
}

pub struct Planner<'a> {
    pub api: &'a Api,
    pub view: &'a View,
    pub pool: &'a Pool,
    /// Whether replicated volumes become `local-path` ones.
    pub is_local_only: bool,
    pub data: &'a Data<'a>,
    pub to: Option<&'a str>,
    /// Whether a claim that has data is restored too.
    pub replaces: bool,
}

impl<'a> Planner<'a> {
    pub async fn plan(&self, objects: &'a [Saved]) -> anyhow::Result<Plan<'a>> {
        if let Some(to) = self.to {
            ensure!(is_up(self.view, to), "--to names {to}, which is not a ready node");
        }

        let mut plan = Plan::default();
        for saved in objects {
            let live = saved
                .collection(self.api)
                .get_opt(&saved.key.name)
                .await
                .with_context(|| format!("reading the {saved}"))?;
            match &live {
                Some(live) if meta::is_being_deleted(live) => {
                    bail!("the {saved} is being deleted; wait until it is gone, or choose another --name")
                }
                Some(live) => {
                    plan.existing.insert(meta::uid(&saved.object), meta::uid(live).into());
                }
                None => plan.missing.push(saved),
            }

            if saved.is_claim() {
                let action = self.decide(saved, live.as_ref()).await.with_context(|| saved.key.to_string())?;
                plan.add_claim(Claim { saved, live, action });
            }
        }

        self.check_pool(&plan)?;
        self.check_nodes(&plan).await?;
        Ok(plan)
    }

    /// Makes the queries that [`Situation`] needs to decide about a claim.
    async fn decide(&self, saved: &Saved, live: Option<&Value>) -> anyhow::Result<ClaimAction> {
        let situation = Situation {
            view: self.view,
            backup: self.data.backup,
            pool: self.pool,
            is_local_only: self.is_local_only,
            to: self.to,
            replaces: self.replaces,
            lacks_namespace: self.replaces
                && self.api.all::<Namespace>().get_opt(&saved.key.namespace).await?.is_none(),
        };

        match situation.decide(saved, live)? {
            Step::Done(action) => Ok(action),
            Step::InspectDirectory(restore) => {
                let status = transfer::call(self.api, &restore.node, Action::Inspect, &[&restore]).await?;
                situation.decide_directory(saved, restore, &status)
            }
            Step::FindImage(restore, bound) => {
                let exists = replicated::call(self.api, &restore.node, &restore.volume, ReplicatedAction::Find).await?;
                let mut action = situation.decide_image(restore, bound, exists)?;
                if let ClaimAction::Restore(restore) = &mut action {
                    self.measure_replaced(restore).await?;
                }
                Ok(action)
            }
        }
    }

    /// The data that an image has now goes to the trash of the node, which needs the space.
    async fn measure_replaced(&self, restore: &mut Restore) -> anyhow::Result<()> {
        if restore.replaces_data {
            let measured = replicated::call(self.api, &restore.node, &restore.volume, ReplicatedAction::Measure).await;
            let replaced =
                measured.context("cannot read its present data; choose another --name, or delete the claim first")?;
            restore.target = Target::Image { exists: true, replaced };
        }
        Ok(())
    }

    /// Checks that the data fits into the replicated volumes, and the new ones into the storage.
    fn check_pool(&self, plan: &Plan<'_>) -> anyhow::Result<()> {
        for restore in plan.restores().filter(|restore| restore.is_replicated()) {
            restore
                .copy
                .snapshot
                .iter()
                .try_for_each(|snapshot| replicated::check_fits(&restore.volume, snapshot.bytes))?;
        }

        let new = plan.restores().filter(|restore| matches!(restore.target, Target::Image { exists: false, .. }));
        self.pool.check_space(new.map(|restore| restore.volume.size_bytes()).sum())
    }

    /// Checks that the repositories can be read, and that each node has the space.
    async fn check_nodes(&self, plan: &Plan<'_>) -> anyhow::Result<()> {
        for (node, restores) in transfer::by_node(plan.restores()) {
            let status = transfer::call(self.api, node, Action::Inspect, &restores).await?;
            let waiting = restores.iter().filter(|restore| !status.uploaded.contains(&restore.id));
            let snapshots: Vec<_> = waiting.filter_map(|restore| restore.copy.snapshot.as_ref()).collect();
            snapshots.iter().try_for_each(|snapshot| self.data.snapshot(snapshot).map(drop))?;

            let uploads = snapshots.iter().map(|snapshot| Amount { bytes: snapshot.bytes, files: snapshot.files });
            let trash = restores.iter().filter_map(|restore| match restore.target {
                Target::Image { replaced, .. } => Some(replaced),
                _ => None,
            });
            let needed: Amount = uploads.chain(trash).sum();
            ensure!(
                needed.fits_in(status.spare),
                "node {node} has too little space for {} in {}: {} are spare; free some",
                binary_bytes(needed.bytes),
                skiff_types::plural::count(needed.files, "file"),
                binary_bytes(status.spare.bytes)
            );
        }
        Ok(())
    }
}

impl<'a> Plan<'a> {
    fn add_claim(&mut self, claim: Claim<'a>) {
        let key = &claim.saved.key;
        match &claim.action {
            ClaimAction::Wait(_) => self.without_data.push(key.to_string()),
            ClaimAction::Restore(restore) if restore.copy.copy == VolumeCopy::WhileInUse => {
                self.warnings
                    .push(format!("the copy for {key} is not consistent; check its data, or restore an older backup"));
            }
            _ => {}
        }
        self.claims.push(claim);
    }

    pub fn restores(&self) -> impl Iterator<Item = &Restore> {
        self.claims.iter().filter_map(|claim| match &claim.action {
            ClaimAction::Restore(restore) => Some(&**restore),
            _ => None,
        })
    }
}

impl std::fmt::Display for Plan<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.missing.iter().try_for_each(|object| writeln!(f, "  create the {object}"))?;

        for Claim { saved, action, .. } in &self.claims {
            let key = &saved.key;
            // Without `--name`, the data of the original would be replaced.
            let flags = match saved.is_renamed() {
                true => {
                    format!("--volume {}/{} --name {key}", meta::namespace(&saved.object), meta::name(&saved.object))
                }
                false => "--volume".into(),
            };

            match action {
                ClaimAction::Keep if saved.is_renamed() => {
                    writeln!(f, "  keep the data of {key}; for other data, delete it and restore it again")?
                }
                ClaimAction::Keep => writeln!(f, "  keep the data of {key}; {flags} replaces a claim's data")?,
                ClaimAction::LeaveUnbound => {}
                ClaimAction::Rebind(volume) => writeln!(f, "  bind {key} to its retained volume {volume}")?,
                ClaimAction::Wait(_) => writeln!(
                    f,
                    "  leave {key} without data; its pods wait until you restore it with {flags} from another \
                     backup, or delete it"
                )?,
                ClaimAction::Restore(restore) => writeln!(f, "  {restore}")?,
            }
        }

        match self.existing.len() - self.claims.iter().filter(|claim| claim.live.is_some()).count() {
            0 => Ok(()),
            count => writeln!(f, "  keep the objects that exist ({count})"),
        }
    }
}
