//! Turns a project's files into a deployment: builds and pins its images, checks the change, and fills new volumes.

use super::checked::Deployment;
use super::inputs::{self, Proposal};
use super::options::{Changes, DeployOptions};
use super::quota;
use crate::checks::stale::Scope;
use crate::checks::{Checked, lines};
use crate::images::build::{BuildPolicy, needed_builds, print_key_warnings, run_builds};
use crate::images::inspect::{PullPolicy, assume_built, inspect_all};
use crate::images::rolled_back;
use crate::network::sites;
use crate::progress::progress_of;
use crate::project::author;
use crate::project::source::{ProjectSource, Selection};
use crate::project::survey::Survey;
use crate::releases::migration::add_missing_digests;
use crate::releases::{Cause, Releases};
use crate::volumes::{edits, fill, growth, migration, provision};
use anyhow::{Context as _, ensure};
use skiff_base::escape::Escape as _;
use skiff_compose::{Conversion, Image, OneOff, Project, Record, Settings, copies, dns_label, pins};
use skiff_deploy::cluster::object::Object as _;
use skiff_deploy::cluster::objects::Objects;
use skiff_deploy::cluster::waiting::Waiting;
use skiff_deploy::cluster::workload::Workload;
use skiff_deploy::services::lifecycle;
use skiff_json::json;
use skiff_operations::deployers;
use std::collections::BTreeSet;

/// Converts the services that the command may change.
fn convert(project: &Project, settings: &Settings, options: &DeployOptions) -> anyhow::Result<Conversion> {
    let mut conversion = skiff_compose::convert(project, settings)?;
    ensure!(conversion.missing.is_empty(), "{}\nnothing was changed", lines(&conversion.missing));

    if options.no_deps && !settings.services.is_empty() {
        conversion.services.retain(|service| settings.services.iter().any(|name| service.includes(&dns_label(name))));
        conversion.images.retain(|image| conversion.services.iter().any(|service| service.includes(&image.service)));
    }
    Ok(conversion)
}

/// Pins the images and names the copies, and leaves alone what the flags or an earlier version of Skiff require.
async fn fit_to_live(
    objects: &Objects,
    survey: &Survey,
    settings: &Settings,
    changes: &Changes,
    conversion: &mut Conversion,
) -> anyhow::Result<()> {
    if !changes.force_recreate && !changes.renew_anon_volumes && !changes.no_recreate {
        migration::ensure_no_files_are_lost(objects, survey, conversion).await?;
        migration::keep_replicas(objects, survey, conversion).await?;
    }

    pins::pin_images(conversion, &settings.deployed);
    for service in &mut conversion.services {
        copies::assign_versions(service, &survey.live);

        let live: Vec<_> = survey.live.iter().filter(|live| live.service() == service.name).collect();
        let workload = survey.workloads.iter().find(|live| live.service() == service.name);
        if let Some(workload) = workload.filter(|_| changes.no_recreate) {
            if let Some(count) = settings.scale.get(&service.name)
                && workload.replicas != Some((*count).into())
            {
                eprintln!("warning: --scale has no effect on {}, because of --no-recreate", service.name);
            }
            service.objects = live.into_iter().rev().cloned().collect();
            service.image_volumes.clear();
        } else if changes.no_start
            && workload.is_none_or(|live| live.is_stopped())
            && let Some(workload) = service.objects.last_mut()
        {
            lifecycle::mark_stopped(workload);
        }
    }
    Ok(())
}

/// Reads the files, and returns them with the settings of the flags.
fn load(
    source: &ProjectSource,
    selection: &Selection,
    one_off: Option<&OneOff>,
) -> anyhow::Result<(Project, Settings)> {
    let mut project = source.load()?;
    let mut flags = source.settings(&project, selection);

    if let Some(one_off) = one_off {
        one_off.add_to(&mut project, &flags.namespace, &std::env::current_dir()?)?;
        flags.one_off = Some(one_off.name.clone());
    }
    Ok((project, flags))
}

/// Builds the images that are needed, and puts the settings of all into the record.
async fn obtain_images(
    objects: &Objects,
    source: &ProjectSource,
    survey: &Survey,
    draft: &Conversion,
    options: &DeployOptions,
    record: &mut Record,
) -> anyhow::Result<()> {
    let progress = progress_of(options.waiting);
    let built = run_builds(objects, source, &needed_builds(options.build, objects, draft).await, progress).await?;

    let failures = inspect_all(options.pull, objects, draft, &survey.nodes, record, progress).await;
    ensure!(failures.is_empty(), "{}\nno service was changed", failures.join("\n"));
    built.ensure_recorded(objects, record).await
}

/// The same for a dry run, which builds nothing, because the next `up` would deploy that. Returns its assumptions.
async fn assume_images(
    objects: &Objects,
    survey: &Survey,
    mut draft: Conversion,
    options: &DeployOptions,
    record: &mut Record,
) -> anyhow::Result<Vec<String>> {
    let builds = needed_builds(options.build, objects, &draft).await;
    let unbuilt: BTreeSet<_> = builds.iter().map(|build| build.image.clone()).collect();
    draft.images.retain(|image| !unbuilt.contains(&image.name));

    let mut assumptions = Vec::new();
    for name in unbuilt {
        assumptions.push(format!("{name} would be built first; the plan assumes that the build changes it"));
        assume_built(record.images.entry(name).or_insert_with(|| json!({})));
    }

    if !survey.lacks_namespace {
        let progress = progress_of(options.waiting);
        let failures = inspect_all(options.pull, objects, &draft, &survey.nodes, record, progress).await;
        ensure!(failures.is_empty(), "{}\nno service was changed", failures.join("\n"));
    } else if !draft.images.is_empty() {
        assumptions.push(
            "the project is new, so its images were not read; their volumes and health checks are missing".into(),
        );
    }
    Ok(assumptions)
}

fn print_warnings(conversion: &Conversion, printed: &[String], waiting: Waiting) {
    for warning in conversion.warnings.iter().filter(|warning| !printed.contains(warning)) {
        eprintln!("warning: {}", warning.one_line());
    }

    if !conversion.unconcealed.is_empty() && !waiting.is_quiet {
        eprintln!(
            "note: the namespace's viewers still see stored values of {0}, because hiding them needs a restart; the \
             next edit does that, or `skiff compose up --force-recreate {0}`",
            Vec::from_iter(conversion.unconcealed.iter().map(String::as_str)).join(" ")
        );
    }
}

/// Whether a flag asks for the newest version of an image.
fn is_requested(image: &Image, options: &DeployOptions) -> bool {
    match image.build {
        Some(_) => options.build == BuildPolicy::Always,
        None => options.pull == Some(PullPolicy::Always),
    }
}

/// Takes the project's lock, after creating its namespace if necessary. Returns whether it was.
async fn lock(
    objects: &Objects,
    command: &str,
    selection: &Selection,
    waiting: Waiting,
    check_files: impl FnOnce(&Survey) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let take = async || match selection.services.is_empty() {
        true => waiting.lock_to_supersede(objects, command).await,
        false => waiting.lock(objects, command).await,
    };
    if take().await? {
        return Ok(false);
    }

    // A file with an error leaves no namespace behind.
    let survey = Survey::load(objects).await?;
    check_files(&survey)?;
    survey.ensure_namespace(objects).await?;
    take().await.map(|_| true)
}

impl<'a> Deployment<'a> {
    /// Takes the project's lock, and does everything that can fail without changing a service.
    pub async fn prepare(
        objects: &'a Objects,
        source: &ProjectSource,
        selection: &Selection,
        options: &DeployOptions,
        changes: &'a Changes,
        one_off: Option<&OneOff>,
    ) -> anyhow::Result<Deployment<'a>> {
        let dir = source.source()?.dir()?;
        let complete = |survey: &Survey, project: &Project, mut settings: Settings| {
            survey.complete(&mut settings)?;
            settings.record.has_ingresses = selection.traefik.unwrap_or(settings.record.has_ingresses);
            changes.add_to(&mut settings, project)?;
            anyhow::Ok(settings)
        };
        let check_files = |survey: &Survey| {
            let (project, flags) = load(source, selection, one_off)?;
            convert(&project, &complete(survey, &project, flags)?, options).map(drop)
        };

        let command = if one_off.is_some() { "run" } else { "up" };
        let is_new = !options.is_dry_run && lock(objects, command, selection, options.waiting, check_files).await?;

        let (fetched, survey, releases, origin, user, commit) = tokio::join!(
            source.fetch_variables(objects),
            Survey::load(objects),
            Releases::load(objects),
            author::origin(&dir),
            author::user(objects),
            author::commit(&dir)
        );
        let survey = survey?;
        source.ensure_same_origin(objects, &survey, &origin)?;

        fetched?;
        let (project, mut flags) = load(source, selection, one_off)?;
        flags.record.may_predate_records = is_new.then_some(false);
        let mut settings = complete(&survey, &project, flags)?;
        let releases = releases?.adopt(objects, &survey.live, options.is_dry_run).await?;
        add_missing_digests(releases.recorded(), &mut settings.record);
        settings.record.builds_in_namespace |= deployers::is_deployer(&user);
        settings.record.builds_in_namespace &= options.build != BuildPolicy::Never;
        settings.record.origin = Some(origin);
        settings.acme = sites::acme(objects, &project, &survey.live).await?;

        // The first conversion names the images, whose settings the second one needs.
        let draft = convert(&project, &settings, options)?;
        let printed = print_key_warnings(&draft);
        let scope = Scope { is_whole_project: settings.services.is_empty(), removes_orphans: options.remove_orphans };
        let inputs = inputs::read(source, &project, inputs::arguments(selection, options, changes))?;
        let proposal = Proposal { inputs: &inputs, draft: &draft, scope, is_one_off: one_off.is_some() };
        proposal.confirm(releases.recorded().current(), &survey, options).await?;

        if !quota::has_room_for_addresses(objects, &survey, &draft).await? {
            eprintln!(
                "warning: names resolve to pods, whose addresses change, because a ResourceQuota leaves too few \
                 Services; allow one more for each replica"
            );
            settings.omits_addresses = true;
        }

        let used = draft.images.clone();
        let mut assumptions = Vec::new();
        if options.is_dry_run {
            assumptions = assume_images(objects, &survey, draft, options, &mut settings.record).await?;
        } else {
            obtain_images(objects, source, &survey, &draft, options, &mut settings.record).await?;
        }

        let is_renewed = |image: &Image| is_requested(image, options);
        let tagged =
            rolled_back::keep_running(objects, releases.recorded(), &used, &mut settings.record, is_renewed).await?;

        let mut conversion = convert(&project, &settings, options)?;
        print_warnings(&conversion, &printed, options.waiting);
        if one_off.is_none() {
            survey.warn_of_earlier_nodes(&conversion);
        }
        if settings.services.is_empty() {
            conversion.record.images.retain(|name, _| conversion.images.iter().any(|image| image.name == *name));
        }

        fit_to_live(objects, &survey, &settings, changes, &mut conversion).await?;
        conversion.record.images.extend(tagged);

        let mut deployment = Deployment {
            objects,
            waiting: options.waiting,
            changes,
            checked: Checked::new(objects, &survey, &conversion, scope).await?,
            survey,
            workloads: Workload::all(conversion.objects()),
            conversion,
            parked: Vec::new(),
            releases,
            cause: Cause { user, commit, rollback_to: None, inputs: one_off.is_none().then_some(inputs) },
            scope,
            restore: None,
            assumptions,
        };
        deployment.prepare_volumes(options.is_dry_run).await?;
        Ok(deployment)
    }

    async fn prepare_volumes(&mut self, is_dry_run: bool) -> anyhow::Result<()> {
        let Deployment { objects, survey, conversion, waiting, assumptions, .. } = self;
        let progress = progress_of(*waiting);
        let growths = growth::plan(survey, conversion)?;
        if is_dry_run {
            assumptions
                .extend(growths.iter().map(|growth| format!("the deploy would first grow {}", growth.describe())));
            return Ok(());
        }

        // The record precedes the data that it describes.
        let earlier = std::mem::replace(&mut survey.stored.record, conversion.record.clone());
        survey.stored.save(objects).await?;
        if let Err(error) = provision::create_claims(objects, survey, conversion, progress).await {
            // A size that does not fit is no default for the next command.
            survey.stored.record.volume_size = earlier.volume_size;
            survey.stored.save(objects).await?;
            return Err(error);
        }

        for growth in growths {
            growth.apply(objects, progress).await.context("no service was changed")?;
        }
        fill::from_folders(objects, survey, conversion, progress).await.context("no service was changed")?;
        edits::ship(objects, conversion, progress).await.context("no service was changed")
    }
}
