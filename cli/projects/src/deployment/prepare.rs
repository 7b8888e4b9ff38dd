//! Turns a project's files into a deployment: builds and pins its images, checks the change, and fills new volumes.

use super::options::{Changes, DeployOptions};
use super::{Deployment, quota};
use crate::cluster::object::{CLAIM, Object as _};
use crate::cluster::objects::Objects;
use crate::cluster::workload::Workload;
use crate::images::build::{BuildPolicy, build_for};
use crate::images::inspect::inspect_all;
use crate::network::sites;
use crate::plan::stale::Scope;
use crate::plan::{Plan, lines};
use crate::project::author;
use crate::project::source::{ProjectSource, Selection};
use crate::project::survey::Survey;
use crate::releases::{Cause, Releases};
use crate::services::lifecycle;
use crate::volumes::{earlier, edits, fill};
use anyhow::{Context as _, ensure};
use skiff_base::escape::Escape as _;
use skiff_compose::{Conversion, OneOff, Project, Settings, copies, dns_label, pins};
use skiff_operations::deployers;
use skiff_types::meta;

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
        earlier::ensure_no_files_are_lost(objects, survey, conversion).await?;
        earlier::keep_replicas(objects, survey, conversion).await?;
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

        let command = if one_off.is_some() { "run" } else { "up" };
        let is_new = !options.waiting.lock(objects, command).await?;
        if is_new {
            // A file with an error leaves no namespace behind.
            let (project, flags) = load(source, selection, one_off)?;
            let survey = Survey::load(objects).await?;
            convert(&project, &complete(&survey, &project, flags)?, options)?;
            survey.ensure_namespace(objects).await?;
            options.waiting.lock(objects, command).await?;
        }

        let (fetched, survey, releases, origin, user, commit) = tokio::join!(
            source.fetch_variables(objects),
            Survey::load(objects),
            Releases::load(objects),
            author::origin(&dir),
            author::user(objects),
            author::commit(&dir)
        );
        let mut survey = survey?;
        source.ensure_same_origin(objects, &survey, &origin)?;

        fetched?;
        let (project, mut flags) = load(source, selection, one_off)?;
        flags.record.may_predate_records = is_new.then_some(false);
        let mut settings = complete(&survey, &project, flags)?;
        let releases = releases?.adopt(objects, &survey.live).await?;
        releases.complete(&mut settings.record);
        settings.record.builds_in_namespace |= deployers::is_deployer(&user);
        settings.record.builds_in_namespace &= options.build != BuildPolicy::Never;
        settings.record.origin = Some(origin);
        settings.acme = sites::acme(objects, &project, &survey.live).await?;

        // The first conversion names the images, whose settings the second one needs.
        let progress = options.waiting.progress;
        let draft = convert(&project, &settings, options)?;
        if !quota::has_room_for_addresses(objects, &survey, &draft).await? {
            eprintln!(
                "warning: names resolve to pods, whose addresses change, because a ResourceQuota leaves too few \
                 Services; allow one more for each replica"
            );
            settings.omits_addresses = true;
        }

        let built = build_for(options.build, objects, source, &draft, progress).await?;
        let failures = inspect_all(options.pull, objects, &draft, &survey.nodes, &mut settings.record, progress).await;
        ensure!(failures.is_empty(), "{}\nno service was changed", failures.join("\n"));
        built.ensure_recorded(objects, &settings.record).await?;

        let mut conversion = convert(&project, &settings, options)?;
        for warning in &conversion.warnings {
            eprintln!("warning: {}", warning.one_line());
        }
        if one_off.is_none() {
            survey.warn_of_earlier_nodes(&conversion);
        }
        if settings.services.is_empty() {
            conversion.record.images.retain(|name, _| conversion.images.iter().any(|image| image.name == *name));
        }

        fit_to_live(objects, &survey, &settings, changes, &mut conversion).await?;

        let scope = Scope { is_whole_project: settings.services.is_empty(), removes_orphans: options.remove_orphans };
        let plan = Plan::new(objects, &survey, &conversion, scope).await?;

        // The record precedes the data that it describes.
        survey.stored.record = conversion.record.clone();
        survey.stored.save(objects).await?;
        for claim in conversion.objects().filter(|object| meta::kind(object) == CLAIM && plan.changes(*object)) {
            objects.apply(claim, false).await?;
        }
        fill::from_folders(objects, &mut survey, &conversion, progress).await.context("no service was changed")?;
        edits::ship(objects, &conversion, progress).await.context("no service was changed")?;

        let cause = Cause { user, commit, rollback_to: None };
        let waiting = options.waiting;
        Ok(Deployment {
            objects,
            waiting,
            changes,
            survey,
            workloads: Workload::all(conversion.objects()),
            conversion,
            parked: Vec::new(),
            plan,
            releases,
            cause,
            scope,
        })
    }
}
