//! Applies the objects of an earlier release again, as a new release.

mod decide;
mod folders;

use crate::cluster::object::Object as _;
use crate::cluster::objects::Objects;
use crate::cluster::pod_spec::ServiceSpec as _;
use crate::cluster::waiting::Waiting;
use crate::cluster::workload::Workload;
use crate::deployment::{Changes, Deployment, Rollout};
use crate::images::inspect::ensure_available;
use crate::plan::stale::Scope;
use crate::plan::{Plan, lines};
use crate::project::author;
use crate::project::source::ProjectSource;
use crate::project::survey::Survey;
use crate::releases::{Cause, Releases, archive, snapshot};
use crate::services::{lifecycle, previous_nodes};
use anyhow::{Context as _, ensure};
use decide::{Treatment, data_problems, treatment};
use skiff_base::escape::Escape as _;
use skiff_compose::{Conversion, Service, addresses, copies, pins};
use skiff_json::Value;

/// The services of an earlier release, by what happens to them.
#[derive(Default)]
struct Restoration {
    /// The services that run.
    conversion: Conversion,
    /// The Jobs that get their earlier settings, but do not run.
    parked: Vec<Service>,
    problems: Vec<String>,
}

pub struct Restored {
    /// The earlier release.
    pub number: u32,
    /// The Jobs that did not run again.
    pub parked: Vec<String>,
    /// A line for each site that has served a request.
    pub sites: Vec<String>,
}

/// Takes the project's lock. `release` defaults to the last successful one before the current one.
pub async fn run(
    objects: &Objects,
    project: &ProjectSource,
    release: Option<u32>,
    waiting: Waiting,
) -> anyhow::Result<Restored> {
    waiting.lock(objects, "rollback").await?;
    restore(objects, project, release, waiting).await
}

/// For a command that has the lock.
pub(super) async fn restore(
    objects: &Objects,
    project: &ProjectSource,
    release: Option<u32>,
    waiting: Waiting,
) -> anyhow::Result<Restored> {
    let survey = Survey::load(objects).await?;
    project.ensure_is_deployed_project(objects, &survey).await?;
    let releases = Releases::load_and_adopt(objects, &survey.live).await?;
    let target = releases.rollback_target(release)?.clone();

    let mut content = archive::read(objects, &target).await?;
    if let Some(restraint) = &survey.restraint {
        for warning in skiff_compose::restrain(&mut content, restraint) {
            eprintln!("warning: {}", warning.one_line());
        }
    }

    addresses::keep_in(&mut content, &snapshot::collect(&[], &survey.live, &[]));
    let Restoration { conversion, parked, problems } = Restoration::new(&content, &survey);
    ensure!(
        problems.is_empty(),
        "{}\nno service was changed; choose another release, or deploy the earlier files with `skiff compose up`",
        lines(&problems)
    );
    ensure_available(objects, &conversion, &survey.workloads, waiting.progress).await.with_context(|| {
        format!("no service was changed, because release {} cannot run; choose another release", target.number)
    })?;

    let scope = Scope { is_whole_project: true, removes_orphans: true };
    let plan = Plan::new(objects, &survey, &conversion, scope).await?;
    let cause = Cause {
        user: author::user(objects).await,
        commit: target.cause.commit.clone(),
        rollback_to: Some(target.number),
    };

    let workloads = Workload::all(conversion.objects());
    let changes = &Changes::default();
    let deployment =
        Deployment { objects, waiting, changes, survey, conversion, workloads, parked, plan, releases, cause, scope };
    let parked_names: Vec<_> = deployment.parked.iter().map(|job| job.name.clone()).collect();
    let sites = deployment.roll_out(content, Rollout::Restore).await?;
    previous_nodes::clear(objects).await?;

    Ok(Restored { number: target.number, parked: parked_names, sites })
}

impl Restoration {
    fn new(content: &[Value], survey: &Survey) -> Restoration {
        let mut restoration = Restoration::default();
        restoration.conversion.record = survey.stored.record.clone();
        let earlier = Workload::all(content);
        let workloads: Vec<_> = earlier.iter().chain(&survey.workloads).collect();

        for workload in &earlier {
            let live = survey.workloads.iter().find(|live| live.service() == workload.service());
            let mut restored = restore_service(workload, content, &survey.live);
            restoration.conversion.defined.push(restored.name.clone());
            restoration.problems.extend(data_problems(workload, live, &survey.claims, &survey.stored.record));
            restoration.problems.extend(folders::problems(workload, survey));

            match treatment(workload, live, &workloads) {
                Treatment::Run => restoration.conversion.services.push(restored),
                Treatment::Leave => {}
                Treatment::Park => {
                    if let Some(job) = restored.objects.last_mut() {
                        lifecycle::mark_stopped(job);
                    }
                    restoration.parked.push(restored);
                }
                Treatment::Busy => restoration.problems.push(format!(
                    "{0} is still running; wait for it, or end it with `skiff compose stop {0}`",
                    restored.name
                )),
            }
        }
        restoration
    }
}

fn restore_service(workload: &Workload, content: &[Value], live: &[Value]) -> Service {
    let name = workload.service();
    let containers = workload.specs().map(|spec| spec.name.clone());
    let guests = containers.filter(|container| container != name).collect();

    let mut workload = workload.json().clone();
    let deployed: Vec<_> = live.iter().filter(|object| object.is_workload()).cloned().collect();
    pins::keep_deployed_images(&mut workload, &deployed);

    let parts = content.iter().filter(|object| object.service() == name && !object.is_workload());
    let objects = parts.cloned().chain([workload]).collect();
    let mut restored = Service { name: name.to_owned(), objects, guests, ..Service::default() };
    copies::assign_versions(&mut restored, live);
    restored
}
