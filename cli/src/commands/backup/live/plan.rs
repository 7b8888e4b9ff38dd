//! Compares a part of a backup with the cluster, and decides what to restore and where. It changes nothing.

use super::fill::is_incomplete;
use super::restore::{Restore, Target, check_restartable};
use super::saved::Saved;
use super::transfer::{self, is_up};
use crate::commands::backup::data::Data;
use crate::commands::shared::is_missing;
use crate::commands::shared::replicated::{self, Pool};
use anyhow::{Context as _, anyhow, bail, ensure};
use indicatif::HumanBytes;
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_backup::{Volume, VolumeCopy};
use skiff_client::Api;
use skiff_json::Value;
use skiff_types::local_volumes::LocalVolume;
use skiff_types::meta;
use skiff_types::volume_classes::Class;
use skiff_types::volume_moves::{Amount, Move, MovedVolume, is_restoring};
use skiff_types::volume_restores::{Action, ReplicatedAction};
use skiff_view::claims::claim_of;
use skiff_view::{Key, View};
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

pub enum ClaimAction {
    /// It has data.
    Keep,
    /// It had no volume yet.
    LeaveUnbound,
    /// It gets back this PersistentVolume, which was retained.
    Rebind(String),
    /// The backup has no copy. It waits for a PersistentVolume of this name, so that no pod starts on an empty one.
    Wait(String),
    Restore(Box<Restore>),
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
            let live = self.get(&saved.path()).await.with_context(|| format!("reading the {saved}"))?;
            match &live {
                Some(live) if meta::is_being_deleted(live) => {
                    bail!("the {saved} is being deleted; wait until it is gone, or choose another --name")
                }
                Some(live) => drop(plan.existing.insert(meta::uid(&saved.object), meta::uid(live).into())),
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

    async fn get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        match self.api.get(path).await {
            Err(error) if is_missing(&error) => Ok(None),
            found => found.map(Some),
        }
    }

    fn volume_of(&self, claim: &Value) -> Option<&'a PersistentVolume> {
        self.view.persistent_volumes.get(&Key::new("", volume_name(claim))).map(|volume| &**volume)
    }

    async fn decide(&self, saved: &Saved, live: Option<&Value>) -> anyhow::Result<ClaimAction> {
        let listed = self.data.backup.summary.volumes.iter().find(|volume| Some(&volume.name) == saved.volume.as_ref());
        let copy = listed.filter(|volume| volume.is_included());
        if self.replaces {
            ensure!(copy.is_some(), "the backup has no copy of its data; see `skiff backup verify`, and try another");
            let namespace = self.get(&format!("/api/v1/namespaces/{}", saved.key.namespace)).await?;
            ensure!(namespace.is_some(), "its namespace is gone; create it, or restore it with --namespace");
        } else if volume_name(&saved.object).is_empty() {
            return Ok(ClaimAction::LeaveUnbound);
        }

        if let Some(volume) = live.and_then(|claim| self.volume_of(claim)) {
            let Some(copy) = copy else { return Ok(ClaimAction::Keep) };
            return self.decide_bound(saved, volume, copy).await;
        }

        let is_retained = |volume: &PersistentVolume| {
            let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
            policy == Some("Retain")
                && saved.volume.is_some()
                && volume.metadata.deletion_timestamp.is_none()
                && claim_of(volume).as_ref() == Some(&saved.key)
                && LocalVolume::of(volume).is_none_or(|local| is_up(self.view, local.node))
        };
        if !self.replaces && live.is_none() && self.volume_of(&saved.object).is_some_and(is_retained) {
            return Ok(ClaimAction::Rebind(volume_name(&saved.object).into()));
        }

        let mut volume = new_volume(saved, live);
        let Some(copy) = copy else { return Ok(ClaimAction::Wait(volume.name)) };
        let class = self.view.storage_classes.get(&Key::new("", &volume.class));
        if class.map_or(copy.is_replicated(), |class| class.provisioner == Class::Replicated.driver()) {
            if self.pool.is_enabled() && !self.is_local_only {
                let restore = Restore::new(self.data.backup, copy, volume, self.staging_node()?);
                let target = Target::Image { exists: false, replaced: Amount::default() };
                return Ok(ClaimAction::Restore(Box::new(Restore { target, ..restore })));
            }
            volume.class = Class::LocalPath.name().into();
        }
        Ok(ClaimAction::Restore(Box::new(Restore::new(self.data.backup, copy, volume, self.local_node(copy)?))))
    }

    /// The node of a new `local-path` volume.
    fn local_node<'n>(&'n self, copy: &'n Volume) -> anyhow::Result<&'n str> {
        if self.to.is_none() && copy.is_replicated() {
            let ready: Vec<_> = self.view.nodes.iter().filter(|(key, _)| is_up(self.view, &key.name)).collect();
            let [(only, _)] = ready[..] else { bail!("it becomes a local-path volume; choose its node with --to") };
            return Ok(&only.name);
        }

        let node = self.to.unwrap_or(&copy.node);
        ensure!(is_up(self.view, node), "its node {node} is not ready; choose another with --to");
        Ok(node)
    }

    /// The node that receives the data of a replicated volume, and writes it to the storage.
    fn staging_node(&self) -> anyhow::Result<&str> {
        let machine = self.pool.machine();
        let machine =
            machine.map_err(|error| anyhow!("{error}. If it is lost for good, add --class local-path --to NODE"))?;
        Ok(self.to.unwrap_or(machine))
    }

    async fn decide_replicated(
        &self,
        saved: &Saved,
        bound: &PersistentVolume,
        volume: MovedVolume,
        copy: &Volume,
    ) -> anyhow::Result<ClaimAction> {
        ensure!(Move::of(bound).is_none_or(|moving| !moving.phase.is_active()), "it is moving; see `skiff volume ls`");
        let may_replace = !saved.is_renamed() || !self.replaces || is_incomplete(bound);
        ensure!(may_replace, "that claim exists; choose another --name, or delete it");

        if self.is_local_only && self.pool.machine().is_err() {
            let volume =
                MovedVolume { directory: volume.name.clone(), class: Class::LocalPath.name().into(), ..volume };
            let restore = Restore::new(self.data.backup, copy, volume, self.local_node(copy)?);
            check_restartable(self.view, &restore)?;
            return Ok(ClaimAction::Restore(Box::new(Restore { target: Target::DirectoryForImage, ..restore })));
        }

        let node = self.staging_node()?;
        let exists: bool = replicated::call(self.api, node, &volume, ReplicatedAction::Find).await?;
        if exists && !is_restoring(bound) && !self.replaces {
            return Ok(ClaimAction::Keep);
        }
        ensure!(
            !self.is_local_only,
            "its storage is available; restore it without --class, and then use `skiff volume move`"
        );

        let mut restore = Box::new(Restore::new(self.data.backup, copy, volume, node));
        let mut replaced = Amount::default();
        restore.replaces_data = exists && !is_incomplete(bound);
        if restore.replaces_data {
            check_restartable(self.view, &restore)?;
            let measured = replicated::call(self.api, node, &restore.volume, ReplicatedAction::Measure).await;
            replaced =
                measured.context("cannot read its present data; choose another --name, or delete the claim first")?;
        }
        restore.target = Target::Image { exists, replaced };
        Ok(ClaimAction::Restore(restore))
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

    async fn decide_bound(
        &self,
        saved: &Saved,
        bound: &PersistentVolume,
        copy: &Volume,
    ) -> anyhow::Result<ClaimAction> {
        if let Some(volume) = MovedVolume::of_replicated(bound).filter(|_| claim_of(bound).as_ref() == Some(&saved.key))
        {
            return self.decide_replicated(saved, bound, volume, copy).await;
        }

        let local = LocalVolume::of(bound).zip(MovedVolume::of(bound));
        let Some((local, volume)) = local.filter(|_| claim_of(bound).as_ref() == Some(&saved.key)) else {
            ensure!(!self.replaces, "it has no local-path or replicated volume now; choose another --name");
            return Ok(ClaimAction::Keep);
        };

        let mut moves = self.view.persistent_volumes.values().filter_map(|volume| Move::of(volume));
        let is_moving = moves.any(|moving| moving.phase.is_active() && moving.includes(&volume.name));
        ensure!(!is_moving, "it is moving; see `skiff volume ls`");

        let node = local.node;
        let mut restore = Box::new(Restore::new(self.data.backup, copy, volume, node));
        if !is_up(self.view, node) {
            let to = self.to.with_context(|| {
                format!("its node {node} is not ready; if that machine is off for good, choose another with --to")
            })?;
            restore.lost_node = Some(std::mem::replace(&mut restore.node, to.into()));
            return Ok(ClaimAction::Restore(restore));
        }

        let status = transfer::call(self.api, node, Action::Inspect, &[&restore]).await?;
        restore.replaces_data = !status.present.is_empty();
        if restore.replaces_data && !self.replaces {
            return Ok(ClaimAction::Keep);
        }

        ensure!(
            !restore.replaces_data || !saved.is_renamed(),
            "that claim exists; choose another --name, or delete it"
        );
        let is_elsewhere = self.replaces && self.to.is_some_and(|to| to != node);
        ensure!(!is_elsewhere, "its node {node} is ready; restore it there, and then use `skiff volume move`");
        if !status.in_use.is_empty() {
            check_restartable(self.view, &restore)?;
        }
        Ok(ClaimAction::Restore(restore))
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
                HumanBytes(needed.bytes),
                skiff_types::plural::count(needed.files, "file"),
                HumanBytes(status.spare.bytes)
            );
        }
        Ok(())
    }
}

pub fn volume_name(claim: &Value) -> &str {
    meta::str_at(claim, &["spec", "volumeName"])
}

/// Describes a new volume for a claim. An interrupted restore may have named it already, and so may the claim's owner,
/// who must not choose another volume's directory or image.
fn new_volume(saved: &Saved, live: Option<&Value>) -> MovedVolume {
    let named = live.map(volume_name).filter(|name| !name.is_empty());
    let unused = format!("restored-{:012x}", rand::random::<u64>() >> 16);
    let name = named.map_or_else(|| unused.clone(), Into::into);
    let directory = if saved.volume.as_ref() == Some(&name) { name.clone() } else { unused };
    let spec = &live.unwrap_or(&saved.object)["spec"];

    MovedVolume {
        directory,
        name,
        namespace: saved.key.namespace.clone(),
        claim: saved.key.name.clone(),
        size: meta::str_at(spec, &["resources", "requests", "storage"]).into(),
        access_modes: meta::list_at(spec, &["accessModes"]).iter().filter_map(Value::as_str).map(Into::into).collect(),
        class: meta::str_at(spec, &["storageClassName"]).into(),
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

        for Claim { saved: Saved { key, .. }, action, .. } in &self.claims {
            match action {
                ClaimAction::Keep => writeln!(f, "  keep the data of {key}; --volume replaces a claim's data")?,
                ClaimAction::LeaveUnbound => {}
                ClaimAction::Rebind(volume) => writeln!(f, "  bind {key} to its retained volume {volume}")?,
                ClaimAction::Wait(_) => writeln!(
                    f,
                    "  leave {key} without data; its pods wait until you restore it with --volume from another \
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
