//! Decides where the files of a bind mount are. The first choice is recorded, and only `--rebind` changes it.

use crate::names::for_path;
use crate::output::Context;
use crate::record::{Bind, Place};
use crate::{claims, code_folders, files, migration, spelling};
use skiff_compose_proto::folders::{COPIES, is_system_path};
use skiff_json::Value;
use skiff_types::meta;
use std::path::{Path, PathBuf};

/// A bind mount that needs a place.
#[derive(Clone, Copy)]
pub struct Request<'r> {
    pub source: &'r Path,
    pub is_relative: bool,
    /// Only a path of a node will do.
    pub needs_node: bool,
    /// The service that is running has a copy of it.
    pub is_copied: bool,
}

/// The sources that any service of the project writes to, and whether each is relative.
fn written_sources(document: &Value) -> impl Iterator<Item = (&Path, bool)> {
    let services = document["services"].as_object().into_iter().flat_map(|services| services.values());
    services
        .flat_map(|service| meta::list_at(service, &["pre_start"]).iter().chain([service]))
        .flat_map(|service| meta::list_at(service, &["volumes"]))
        .filter(|mount| mount["type"] == "bind" && mount["read_only"] != true && mount["read_only"] != "true")
        .map(|mount| (Path::new(meta::str_at(mount, &["source"])), mount["relative"] == true))
        .filter(|(source, is_relative)| *is_relative || !is_system_path(source))
}

impl Request<'_> {
    /// The key in the record, which is the same in every checkout of the project.
    fn key(&self, dir: &Path) -> String {
        let relative = dir
            .ancestors()
            .enumerate()
            .find_map(|(depth, base)| Some(Path::new(&"../".repeat(depth)).join(self.source.strip_prefix(base).ok()?)));
        relative.filter(|_| self.is_relative).as_deref().unwrap_or(self.source).display().to_string()
    }

    /// The earlier choice, unless the user has requested a new one.
    pub fn recorded(&self, context: &Context<'_>) -> Option<Bind> {
        let binds = &context.result.record.binds;
        let by_key = binds.get(&self.key(&context.project.dir));
        let found = by_key.or_else(|| binds.values().find(|bind| bind.source == self.source));
        let is_allowed = |bind: &&Bind| bind.place != Place::Copy || self.is_of_project(context);
        found.filter(is_allowed).filter(|_| !self.is_rebound(context)).cloned()
    }

    /// Any other path may be meant for a node, so the record alone cannot make it leave this machine.
    fn is_of_project(&self, context: &Context<'_>) -> bool {
        self.is_relative || self.source.starts_with(&context.project.dir)
    }

    fn is_rebound(&self, context: &Context<'_>) -> bool {
        context.settings.rebind.iter().any(|path| self.source.starts_with(path))
    }

    fn is_written(&self, context: &Context<'_>) -> bool {
        self.needs_node || written_sources(&context.project.document).any(|(source, _)| source == self.source)
    }

    /// Returns the place and records it. `None` if it has to be on a node, and none is known.
    pub fn resolve(&self, context: &mut Context<'_>) -> anyhow::Result<Option<Bind>> {
        let recorded = self.recorded(context).filter(|bind| bind.place != Place::Copy || !self.is_written(context));
        let bind = match recorded.or_else(|| self.adopt(context)) {
            Some(bind) => self.confirm(context, bind),
            None => match self.choose(context)? {
                Some(bind) => {
                    self.record_mount_time(context);
                    bind
                }
                None => return Ok(None),
            },
        };

        let bind = self.keep_in_copy(context, bind);
        context.result.record.binds.insert(self.key(&context.project.dir), bind.clone());
        context.result.bind_sources.push(self.source.to_owned());
        self.warn_of_volumes_below(context, &bind);
        self.warn_of_other_spellings(context, &bind);
        Ok(Some(bind))
    }

    /// A restored copy has its own counterpart of each folder that is written, because the file may be its original's.
    fn keep_in_copy(&self, context: &mut Context<'_>, bind: Bind) -> Bind {
        let (Some(restraint), Place::Node(_)) = (&context.settings.restraint, &bind.place) else { return bind };
        let own = restraint.own_path(&bind.source, self.is_written(context));
        let Some(own) = own.filter(|own| *own != bind.source) else { return bind };

        context.warn(format!(
            "this project is a copy, so it mounts {} in place of {}",
            own.display(),
            self.source.display()
        ));
        Bind { source: own, ..bind }
    }

    fn record_mount_time(&self, context: &mut Context<'_>) {
        if let Some(now) = context.settings.started_at {
            context.result.record.mounted_at.insert(self.key(&context.project.dir), now);
        }
    }

    /// Whether this source has a new edition of the code at the recorded path, which is on this machine.
    fn has_new_code(&self, context: &Context<'_>, bind: &Bind) -> bool {
        let mounted_at = context.result.record.mounted_at.get(&self.key(&context.project.dir));
        let Some(&mounted_at) = mounted_at.filter(|_| bind.source != self.source) else { return false };

        // A folder that cannot be read may have data, and the caller reports that it stays.
        code_folders::is_new_edition(self.source, &bind.source, mounted_at).unwrap_or(false)
    }

    /// The place that a release without records chose.
    fn adopt(&self, context: &mut Context<'_>) -> Option<Bind> {
        if self.is_rebound(context) {
            return None;
        }

        // That release may have run in another folder.
        let below = self.source.strip_prefix(&context.project.dir).unwrap_or(self.source);
        let is_same_mount = |path: &Path| {
            let is_in_file = written_sources(&context.project.document).any(|(source, _)| source == path);
            self.is_relative && below.file_name().is_some() && path.ends_with(below) && !is_in_file
        };
        let claim = self.claim_name(context);
        let has_claim = self.is_relative && claims::predates_records(context, &claim);
        let adopted = &context.result.record.adopted;
        let elsewhere = || adopted.iter().find(|(path, _)| !has_claim && !self.is_copied && is_same_mount(path));
        if let Some((path, node)) = adopted.get_key_value(self.source).or_else(elsewhere) {
            let bind = Bind { source: path.clone(), place: Place::Node(node.clone()) };
            context.result.record.adopted.remove(&bind.source);
            if has_claim {
                context
                    .warn(format!("the PVC {claim} has earlier data of {}, and is not mounted", self.source.display()));
            }
            return Some(bind);
        }

        let place = if self.is_copied && self.is_of_project(context) && !self.is_written(context) {
            Place::Copy
        } else if has_claim {
            Place::Volume { claim, path: PathBuf::new() }
        } else {
            return None;
        };
        Some(Bind { source: self.source.to_owned(), place })
    }

    /// Tells the user where an earlier choice differs from the folder that they see.
    fn confirm(&self, context: &mut Context<'_>, mut bind: Bind) -> Bind {
        let shown = self.source.display();
        let settings = context.settings;

        match &bind.place {
            Place::Copy => {}
            Place::Node(_) if bind.source.starts_with(COPIES) => {}
            Place::Volume { claim, .. } => {
                if !settings.claims.contains_key(claim) || context.result.record.unfilled.contains_key(claim) {
                    self.outermost_in(context, claim).fill_again(context, claim);
                }
                if settings.claims.contains_key(claim) {
                    self.outermost_in(context, claim).ship_edits(context, claim);
                }
            }
            Place::Node(node) => {
                let is_chosen_node = settings.node.as_ref().or(settings.own_node.as_ref()) == Some(node);
                let is_here = settings.own_node.as_ref() == Some(node);
                let stays = format!("{} on the node {node}", bind.source.display());
                if is_here && !self.is_written(context) && self.source.exists() {
                    bind.source = self.source.to_owned();
                } else if is_here && self.has_new_code(context, &bind) {
                    context.warn(format!(
                        "{shown} takes the place of {}, because no service has written there",
                        bind.source.display()
                    ));
                    let key = self.key(&context.project.dir);
                    context.result.record.add_code_folder(key, &bind.source, self.source);
                    self.record_mount_time(context);
                    bind.source = self.source.to_owned();
                } else if is_here && bind.source != self.source && matches!(bind.source.try_exists(), Ok(false)) {
                    let problem = format!("the data of {shown} was in {stays}; if you moved it, pass --rebind {shown}");
                    context.result.missing.push(problem);
                } else if !is_chosen_node || bind.source != self.source {
                    context
                        .warn(format!("the data of {shown} stays in {stays}; after moving it, pass --rebind {shown}"));
                }
            }
        }
        bind
    }

    /// The mount of the file that has all of a PVC, of which this one may have a part.
    fn outermost_in<'p>(&self, context: &Context<'p>, claim: &str) -> Request<'p>
    where
        Self: 'p,
    {
        let is_in_claim = |request: &Request<'_>| request.recorded(context).is_some_and(|bind| bind.place.is_in(claim));

        written_sources(&context.project.document)
            .filter(|(source, _)| self.source.starts_with(source))
            .map(|(source, is_relative)| Request { source, is_relative, needs_node: false, is_copied: false })
            .filter(is_in_claim)
            .min_by_key(|request| request.source)
            .unwrap_or(*self)
    }

    /// Whether the source is on this machine, and stands for a whole PVC rather than a part of one.
    fn may_upload(&self, context: &Context<'_>) -> bool {
        let recorded_source = self.recorded(context).map_or_else(|| self.source.to_owned(), |bind| bind.source);
        let is_above = |other: &Bind| {
            other.source != recorded_source && recorded_source.starts_with(&other.source) && other.place != Place::Copy
        };
        let is_part = context.result.record.binds.values().any(is_above);
        let is_local = self.is_of_project(context)
            || (self.is_written(context) && !self.needs_node && context.settings.node.is_none());

        is_local && !is_part && has_content(self.source)
    }

    fn ship_edits(&self, context: &mut Context<'_>, claim: &str) {
        let relation = if self.may_upload(context) && context.settings.restraint.is_none() {
            context.result.shipped.insert(claim.to_owned(), self.source.to_owned());
            "gets your edits only while no service has changed those files"
        } else {
            "does not follow this folder; `skiff compose cp` copies files"
        };
        context.warn(format!("the data of {} stays in the PVC {claim}, which {relation}", self.source.display()));
    }

    /// A PVC that was deleted or only partly filled gets the source's content again.
    fn fill_again(&self, context: &mut Context<'_>, claim: &str) {
        if self.may_upload(context) {
            self.fill(context, claim);
        } else if context.settings.claims.contains_key(claim) && !context.result.fills.contains_key(claim) {
            context.result.missing.push(format!(
                "copying {} to the volume {claim} was interrupted; repeat the command where that folder is, or delete \
                 the PVC to start empty",
                self.source.display()
            ));
        } else if !context.result.fills.contains_key(claim) {
            context.result.record.unfilled.remove(claim);
        }
    }

    fn fill(&self, context: &mut Context<'_>, claim: &str) {
        context.result.record.unfilled.insert(claim.to_owned(), self.source.to_owned());
        context.result.fills.insert(claim.to_owned(), self.source.to_owned());
    }

    /// The place that a release without records chose, for a service that cannot run on this machine.
    fn place_beside_volumes(&self, context: &mut Context<'_>) -> anyhow::Result<Option<Place>> {
        let settings = context.settings;
        let node = migration::other_node_of(context, self.source).filter(|_| !self.is_rebound(context));
        let Some(node) = node.filter(|_| settings.node.is_none()) else { return Ok(None) };

        if !self.is_relative {
            return Ok(migration::was_on_any_node(self.source).then(|| Place::Node(node.clone())));
        }
        if settings.own_node.is_none() || !self.source.exists() || files::read(self.source)?.is_none() {
            return Ok(None);
        }

        if self.is_written(context) {
            context.warn(format!(
                "{} stays a read-only copy, because the service's volumes are on {node}; add :ro, or move them to this \
                 node with `skiff volume move`",
                self.source.display()
            ));
        }
        Ok(Some(Place::Copy))
    }

    /// The place of a writable mount in printed manifests, where a PVC would lack the content. `None` is a node's path.
    fn place_in_manifests(&self, context: &mut Context<'_>) -> Option<Place> {
        let shown = self.source.display();
        let found = match self.source.exists() {
            _ if !self.is_relative => Ok(None),
            true => files::read(self.source),
            false => Ok(Some(Vec::new())),
        };

        let (place, result) = match found {
            Ok(Some(found)) if found.is_empty() => return Some(self.new_volume(context)),
            Ok(Some(_)) => (Some(Place::Copy), "a read-only copy".to_owned()),
            Ok(None) => (None, "a path of the node".to_owned()),
            Err(error) => (None, format!("a path of the node ({error:#})")),
        };
        context.warn(format!(
            "{shown} is mounted as {result}; pass --node for the original, or --storage-class for the empty PVC {}",
            self.claim_name(context)
        ));
        place
    }

    fn claim_name(&self, context: &Context<'_>) -> String {
        let below = self.source.strip_prefix(&context.project.dir).unwrap_or(self.source);
        for_path("", &below.to_string_lossy())
    }

    fn choose(&self, context: &mut Context<'_>) -> anyhow::Result<Option<Bind>> {
        let settings = context.settings;
        let is_written = self.is_written(context);
        let node = settings.node.as_ref().or(settings.own_node.as_ref());
        if (is_written || node.is_some() || !self.source.is_file())
            && let Some(bind) = self.inherit(context)?
        {
            return Ok(Some(bind));
        }

        if let Some(place) = self.place_beside_volumes(context)? {
            return Ok(Some(Bind { source: self.source.to_owned(), place }));
        }

        // A copy lets the service move to another node, but a folder of this machine may gain files at any time.
        let is_mobile = context.result.record.storage_class.is_some() && has_content(self.source);
        let is_remote = settings.own_node.is_none() && (node.is_none() || has_content(self.source));
        let prefers_copy = !is_written && self.is_relative && (self.source.is_file() || is_mobile || is_remote);
        let place = match node {
            _ if prefers_copy && (!self.source.exists() || files::read(self.source)?.is_some()) => Place::Copy,
            Some(node) => Place::Node(node.clone()),
            None if !is_written || self.needs_node => return Ok(None),
            None if settings.prints_manifests && settings.record.storage_class.is_none() => {
                let Some(place) = self.place_in_manifests(context) else { return Ok(None) };
                place
            }
            None => self.new_volume(context),
        };
        Ok(Some(Bind { source: self.source.to_owned(), place }))
    }

    /// The place below that of a folder above the source, so that both mounts see the same files.
    fn inherit(&self, context: &mut Context<'_>) -> anyhow::Result<Option<Bind>> {
        let project = context.project;
        for folder in self.source.ancestors().skip(1) {
            let written = written_sources(&project.document).find(|(source, _)| *source == folder);
            let is_relative = written.map_or(self.is_relative, |(_, is_relative)| is_relative);
            let request = Request { source: folder, is_relative, needs_node: false, is_copied: false };
            let above = if written.is_some() { request.resolve(context)? } else { request.recorded(context) };
            let Some(above) = above.filter(|_| written.is_some() || !self.is_rebound(context)) else { continue };

            let below = self.source.strip_prefix(folder)?;
            let place = match above.place {
                Place::Copy => continue,
                Place::Volume { claim, path } => Place::Volume { claim, path: path.join(below) },
                node => node,
            };
            return Ok(Some(Bind { source: above.source.join(below), place }));
        }
        Ok(None)
    }

    fn new_volume(&self, context: &mut Context<'_>) -> Place {
        let claim = claims::unused_name(context, &self.claim_name(context));
        let start = if has_content(self.source) {
            self.fill(context, &claim);
            "with its content"
        } else {
            if self.source.is_dir() {
                context.result.empty_folders.insert(claim.clone(), self.source.to_owned());
            }
            "empty"
        };

        context.warn(format!(
            "pods cannot mount this machine's {}, so it becomes the volume {claim}, which starts {start}; for a folder of \
             a node, pass --node",
            self.source.display()
        ));
        let path = self.source.file_name().filter(|_| self.source.is_file()).unwrap_or_default().into();
        Place::Volume { claim, path }
    }

    /// Docker on a Mac gives `./data` and `./Data` the same files, but here each gets a place of its own.
    fn warn_of_other_spellings(&self, context: &mut Context<'_>, bind: &Bind) {
        let others = context.result.record.binds.values();
        let mut with_data = others.filter(|other| other.place != Place::Copy || bind.place != Place::Copy);
        let Some(other) = with_data.find(|other| spelling::overlap_by_case(self.source, &other.source)) else { return };

        let message = format!(
            "{} and {} have the same files on this machine, but not in the cluster, where case matters; spell them alike",
            self.source.display(),
            other.source.display()
        );
        context.warn(message);
    }

    fn warn_of_volumes_below(&self, context: &mut Context<'_>, bind: &Bind) {
        for other in context.settings.record.binds.values().filter(|other| other.source != self.source) {
            if let Place::Volume { claim, .. } = &other.place
                && other.source.starts_with(self.source)
                && !bind.place.is_in(claim)
            {
                let [outer, inner] = [self.source, &other.source].map(Path::display);
                context.warn(format!("the mount of {outer} lacks the data of {inner}, which is in the PVC {claim}"));
            }
        }
    }
}

/// An unreadable folder counts, so that copying it reports the error.
fn has_content(path: &Path) -> bool {
    path.read_dir().map_or(path.exists(), |mut entries| entries.next().is_some())
}
