//! Plans moves on a copy of the cluster: which volumes go together, and which node has room for them and their pods.

use crate::whatif::WhatIf;
use crate::{admin, volumes};
use anyhow::{bail, ensure};
use skiff_client::{Api, ResultExt as _};
use skiff_console::units::binary_bytes;
use skiff_disruption::{Disruption, Fate, Obstacle, PodCost, Question, cost};
use skiff_maintenance::procedures::is_transient;
use skiff_routes::restore_points;
use skiff_routes::volumes::{MOVE, MoveRequest};
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::volume_classes::Class;
use skiff_storage::volume_moves::{Amount, Move, MovedVolume};
use skiff_view::claims::volume_name;
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// The rate at which the last pass checks unchanged files, for the estimate of the downtime.
const FILES_PER_SECOND: u64 = 50_000;

/// Volumes that must be on one node, because pods use them together.
pub struct Group {
    pub from: String,
    pub volumes: Vec<MovedVolume>,
    /// Volumes that are not copied, because they do not outlive the pods.
    transient: Vec<MovedVolume>,
    pub pods: BTreeSet<Key>,
}

impl Group {
    /// A volume that changes its class, which the other volumes of its pods do not follow.
    pub fn alone(view: &View, volume: MovedVolume, from: &str) -> anyhow::Result<Group> {
        ensure!(!is_transient(view, &volume), "{volume} cannot move: it is ephemeral or deleted");
        Ok(Group { from: from.into(), pods: pods_of(view, &volume), volumes: vec![volume], transient: Vec::new() })
    }

    /// The group of a PersistentVolume, or `None` if that is transient or not of `local-path`.
    pub fn around(view: &View, name: &str) -> Option<Group> {
        let first = view.persistent_volumes.get(&Key::new("", name))?;
        let from = LocalVolume::of(first)?.node;
        let is_there = |volume| LocalVolume::of(volume).is_some_and(|local| local.node == from);
        let neighbours = view.persistent_volumes.values().map(|volume| &**volume).filter(|volume| is_there(volume));
        let mut rest: Vec<_> =
            neighbours.filter_map(MovedVolume::of).map(|volume| (pods_of(view, &volume), volume)).collect();

        let mut group = Group { from: from.into(), volumes: Vec::new(), transient: Vec::new(), pods: BTreeSet::new() };
        while let Some(next) =
            rest.iter().position(|(pods, volume)| volume.name == name || !pods.is_disjoint(&group.pods))
        {
            let (pods, volume) = rest.swap_remove(next);
            group.pods.extend(pods);
            group.volumes.push(volume);
        }

        group.transient = group.volumes.extract_if(.., |volume| is_transient(view, volume)).collect();
        group.volumes.iter().any(|volume| volume.name == name).then_some(group)
    }
}

/// The unfinished pods that use a volume, including those that wait to be scheduled.
pub fn pods_of(view: &View, volume: &MovedVolume) -> BTreeSet<Key> {
    let key = Key::new(&volume.namespace, &volume.claim);
    let is_bound = view.persistent_volume_claims.get(&key).and_then(|claim| volume_name(claim)) == Some(&volume.name);
    let pods = view.pods_with_claim(&key).filter(|(_, pod)| is_bound && !pod.is_finished() && !pod.is_deleting());
    pods.map(|(key, _)| key.clone()).collect()
}

pub fn names(volumes: &[MovedVolume]) -> String {
    volumes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

pub struct Plan {
    pub group: Group,
    /// Empty for a move to the class `replicated`.
    pub to: String,
    pub class: Option<Class>,
    pub size: Amount,
    pub(super) remarks: Vec<String>,
}

impl Plan {
    pub async fn submit(&self, api: &Api, dry_run: bool) -> anyhow::Result<Move> {
        let volumes = self.group.volumes.iter().map(|volume| volume.name.clone()).collect();
        admin::request(api, &MOVE, &MoveRequest { volumes, to: self.to.clone(), class: self.class, dry_run }).await
    }
}

impl std::fmt::Display for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Plan { group, to, class, size, remarks } = self;
        let to = if *class == Some(Class::Replicated) { "replicated storage" } else { to };
        let bytes = binary_bytes(size.bytes);
        writeln!(
            f,
            "move {} from {} to {to}: {bytes} in {}",
            names(&group.volumes),
            group.from,
            skiff_types::plural::count(size.files, "file")
        )?;

        let seconds = 1 + size.files / FILES_PER_SECOND;
        for pod in &group.pods {
            writeln!(f, "  the pod {pod} is down for a restart and about {seconds} s, or longer if it writes much")?;
        }
        remarks.iter().try_for_each(|remark| writeln!(f, "  {remark}"))
    }
}

/// Each plan takes the earlier ones into account.
pub struct Planner<'a> {
    api: &'a Api,
    pub cluster: WhatIf,
    /// The spare space of the nodes that were queried, or why it is unknown.
    spare: BTreeMap<String, Result<Amount, String>>,
}

impl Planner<'_> {
    pub async fn load(api: &Api) -> anyhow::Result<Planner<'_>> {
        Ok(Planner { api, cluster: WhatIf::load_with_workloads(api).await?, spare: BTreeMap::new() })
    }

    /// Chooses, among the candidates where the group fits, the one with the most space.
    pub async fn plan(&mut self, group: Group, candidates: &[String]) -> anyhow::Result<Plan> {
        for pod in &group.pods {
            self.check_unpinned(pod)?;
        }
        let directories: Vec<_> = group.volumes.iter().map(|volume| volume.directory.as_str()).collect();
        let size = volumes::survey(self.api, &group.from, &directories).await?.used.into_values().sum();
        self.choose_node(group, size, candidates).await
    }

    /// Plans the move of a group whose size is known.
    pub async fn choose_node(&mut self, group: Group, size: Amount, candidates: &[String]) -> anyhow::Result<Plan> {
        for node in candidates {
            if !self.spare.contains_key(node) {
                let survey = volumes::survey(self.api, node, &[]).await;
                self.spare
                    .insert(node.clone(), survey.map(|survey| survey.spare).map_err(|error| format!("{error:#}")));
            }
        }

        let mut candidates = candidates.to_vec();
        candidates.sort_by_key(|node| std::cmp::Reverse(self.spare[node].as_ref().map_or(0, |spare| spare.bytes)));

        let mut remarks = remarks(&self.cluster.view, &group.pods);
        remarks.extend(lost_restore_points(self.api, &group.volumes).await);

        let mut reasons = String::new();
        for to in candidates {
            match self.place(&group, size, &to) {
                Ok(()) => return Ok(Plan { group, to, class: None, size, remarks }),
                Err(error) => reasons += &format!("\n  to {to}: {error:#}"),
            }
        }
        bail!("cannot move {}, so nothing was changed:{reasons}", names(&group.volumes))
    }

    fn place(&mut self, group: &Group, size: Amount, to: &str) -> anyhow::Result<()> {
        let spare = self.spare[to].clone().map_err(anyhow::Error::msg)?;
        ensure!(
            size.bytes <= spare.bytes,
            "too little space: {} are needed, and {} are spare",
            binary_bytes(size.bytes),
            binary_bytes(spare.bytes)
        );
        ensure!(size.files <= spare.files, "too few inodes: {} are needed, and {} are spare", size.files, spare.files);

        group.pods.iter().try_for_each(|pod| self.cluster.unplace(pod))?;
        group
            .volumes
            .iter()
            .chain(&group.transient)
            .try_for_each(|volume| self.cluster.move_volume(&volume.name, to))?;

        for pod in &group.pods {
            let outlooks = self.cluster.outlooks(pod).unwrap_or_default();
            if let Some(outlook) = outlooks.iter().find(|outlook| outlook.node == to && outlook.score.is_none()) {
                bail!("the pod {pod} could not run there: {}", outlook.against.join(", "));
            }
            self.cluster.place(pod, to)?;
        }

        self.spare.insert(to.into(), Ok(Amount { bytes: spare.bytes - size.bytes, files: spare.files - size.files }));
        Ok(())
    }

    /// A `nodeName` in the template bypasses the scheduler, so the pod's replacement would not follow its volume.
    pub fn check_unpinned(&self, pod: &Key) -> anyhow::Result<()> {
        ensure!(
            cost_of(&self.cluster.view, pod).is_none_or(|cost| cost.fate != Fate::Blocks(Obstacle::NamesNode)),
            "the template of the pod {pod} sets nodeName; remove that, so that it can follow its volume"
        );
        Ok(())
    }
}

fn cost_of(view: &View, pod: &Key) -> Option<PodCost> {
    cost(view, &Question::about(Disruption::VolumeMove, view.pods.get(pod)?, jiff::Timestamp::now())).pods.pop()
}

/// A sentence for each volume with restore points, which do not move with it.
pub(super) async fn lost_restore_points(api: &Api, volumes: &[MovedVolume]) -> Vec<String> {
    let mut sentences = Vec::new();
    for volume in volumes {
        match api.request(&restore_points::LIST.at(volume.namespace.clone()), &()).await.if_supported() {
            Ok(Some(listing)) if listing.points.iter().any(|(_, claims)| claims.contains(&volume.claim)) => {
                sentences.push(format!("{volume} loses its restore points"));
            }
            Ok(_) => {}
            Err(error) => sentences.push(format!("{volume} loses any restore points, which cannot be listed: {error}")),
        }
    }
    sentences
}

/// The data that these pods lose when they restart, and what they wait for, as sentences.
pub(super) fn remarks(view: &View, pods: &BTreeSet<Key>) -> Vec<String> {
    pods.iter().filter_map(|pod| cost_of(view, pod)).flat_map(|cost| cost.remarks()).collect()
}
