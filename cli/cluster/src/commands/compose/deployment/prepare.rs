//! Turns a project's files into a deployment: builds and pins its images, checks the change, and fills new volumes.

use super::{ChangeArgs, DeployArgs, Deployment, quota};
use crate::commands::compose::objects::{self, CLAIM, Objects, is_stopped, is_workload, kind};
use crate::commands::compose::plan::{Plan, lines};
use crate::commands::compose::project::{ConvertArgs, ProjectArgs};
use crate::commands::compose::releases::{Cause, Releases};
use crate::commands::compose::stale::Scope;
use crate::commands::compose::survey::Survey;
use crate::commands::compose::{author, earlier, fill, lifecycle, sites};
use anyhow::{Context as _, ensure};
use skiff_base::escape::Escape as _;
use skiff_compose::{Conversion, OneOff, Project, Service, Settings, copies, dns_label, pins};

/// Converts the services that the command may change.
fn convert(project: &Project, settings: &Settings, common: &DeployArgs) -> anyhow::Result<Conversion> {
    let mut conversion = skiff_compose::convert(project, settings)?;
    ensure!(conversion.missing.is_empty(), "{}\nnothing was changed", lines(&conversion.missing));

    if common.no_deps && !settings.services.is_empty() {
        let includes = |service: &Service, name: &String| service.name == *name || service.guests.contains(name);
        conversion.services.retain(|service| settings.services.iter().any(|name| includes(service, &dns_label(name))));
        conversion.images.retain(|image| conversion.services.iter().any(|service| includes(service, &image.service)));
    }
    Ok(conversion)
}

/// Pins the images and names the copies, and leaves alone what the flags or an earlier version of Skiff require.
async fn fit_to_live(
    objects: &Objects,
    survey: &Survey,
    settings: &Settings,
    changes: &ChangeArgs,
    conversion: &mut Conversion,
) -> anyhow::Result<()> {
    if !changes.force_recreate && !changes.renew_anon_volumes && !changes.no_recreate {
        earlier::ensure_no_files_are_lost(objects, survey, conversion).await?;
        earlier::keep_replicas(objects, survey, conversion).await?;
    }

    pins::pin_images(conversion, &settings.deployed);
    for service in &mut conversion.services {
        copies::assign_versions(service, &survey.live);

        let live: Vec<_> = survey.live.iter().filter(|live| objects::service(live) == service.name).collect();
        let workload = live.iter().find(|live| is_workload(live));
        if let Some(workload) = workload.filter(|_| changes.no_recreate) {
            if let Some(count) = settings.scale.get(&service.name)
                && workload["spec"]["replicas"] != *count
            {
                eprintln!("warning: --scale has no effect on {}, because of --no-recreate", service.name);
            }
            service.objects = live.into_iter().rev().cloned().collect();
            service.image_volumes.clear();
        } else if changes.no_start
            && workload.is_none_or(|live| is_stopped(live))
            && let Some(workload) = service.objects.last_mut()
        {
            lifecycle::mark_stopped(workload);
        }
    }
    Ok(())
}

impl<'a> Deployment<'a> {
    /// Takes the project's lock, and does everything that can fail without changing a service.
    pub async fn prepare(
        objects: &'a Objects,
        source: &ProjectArgs,
        selection: &ConvertArgs,
        common: &DeployArgs,
        changes: &'a ChangeArgs,
        one_off: Option<&OneOff>,
    ) -> anyhow::Result<Deployment<'a>> {
        let mut project = source.load()?;
        let mut flags = source.settings(&project, selection);
        if let Some(one_off) = one_off {
            one_off.add_to(&mut project, &flags.namespace, &std::env::current_dir()?)?;
            flags.one_off = Some(one_off.name.clone());
        }

        let complete = |survey: &Survey, flags: &Settings| {
            let mut settings = flags.clone();
            survey.complete(&mut settings)?;
            settings.record.has_ingresses = selection.traefik.unwrap_or(settings.record.has_ingresses);
            changes.add_to(&mut settings, &project)?;
            anyhow::Ok(settings)
        };

        let command = if one_off.is_some() { "run" } else { "up" };
        if !common.waiting.lock(objects, command).await? {
            // A file with an error leaves no namespace behind.
            let survey = Survey::load(objects).await?;
            convert(&project, &complete(&survey, &flags)?, common)?;
            survey.ensure_namespace(objects).await?;
            flags.record.may_predate_records = Some(false);
            common.waiting.lock(objects, command).await?;
        }

        let (survey, origin, user, commit) = tokio::join!(
            Survey::load(objects),
            author::origin(&project.dir),
            author::user(objects),
            author::commit(&project.dir)
        );
        let mut survey = survey?;
        source.ensure_same_origin(objects, &survey, &origin)?;

        let mut settings = complete(&survey, &flags)?;
        let releases = Releases::load_and_adopt(objects, &survey.live).await?;
        releases.complete(&mut settings.record);
        settings.record.origin = Some(origin);
        settings.acme = sites::acme(objects, &project, &survey.live).await?;

        // The first conversion names the images, whose settings the second one needs.
        let progress = common.waiting.progress;
        let draft = convert(&project, &settings, common)?;
        if !quota::has_room_for_addresses(objects, &survey, &draft).await? {
            eprintln!(
                "warning: names resolve to pods, whose addresses change, because a ResourceQuota leaves too few \
                 Services; allow one more for each replica"
            );
            settings.omits_addresses = true;
        }

        common.images.build_all(objects, source, &draft, progress).await?;
        let failures = common.images.inspect_all(objects, &draft, &survey.nodes, &mut settings.record, progress).await;
        ensure!(failures.is_empty(), "{}\nno service was changed", failures.join("\n"));

        let mut conversion = convert(&project, &settings, common)?;
        for warning in &conversion.warnings {
            eprintln!("warning: {}", warning.one_line());
        }
        if one_off.is_none() {
            survey.warn_of_earlier_nodes();
        }
        if settings.services.is_empty() {
            conversion.record.images.retain(|name, _| conversion.images.iter().any(|image| image.name == *name));
        }

        fit_to_live(objects, &survey, &settings, changes, &mut conversion).await?;

        let scope = Scope { is_whole_project: settings.services.is_empty(), removes_orphans: common.remove_orphans };
        let plan = Plan::new(objects, &survey, &conversion, scope).await?;

        // The record precedes the data that it describes.
        survey.stored.record = conversion.record.clone();
        survey.stored.save(objects).await?;
        for claim in conversion.objects().filter(|object| kind(object) == CLAIM && plan.changes(object)) {
            objects.apply(claim, false).await?;
        }
        fill::from_folders(objects, &mut survey, &conversion, progress).await.context("no service was changed")?;

        let cause = Cause { user, commit, rollback_to: None };
        let waiting = common.waiting;
        Ok(Deployment {
            objects,
            waiting,
            changes,
            survey,
            conversion,
            parked: Vec::new(),
            plan,
            releases,
            cause,
            scope,
        })
    }
}
