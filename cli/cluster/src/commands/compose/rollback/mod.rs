//! `skiff compose rollback`: applies the objects of an earlier release again, as a new release.

mod decide;
mod folders;

use super::containers::specs;
use super::deployment::{ChangeArgs, Deployment, Rollout};
use super::objects::{Objects, is_workload, service, template};
use super::plan::{Plan, lines};
use super::project::ProjectArgs;
use super::releases::{Cause, Release, Releases, archive, snapshot};
use super::stale::Scope;
use super::state::WaitArgs;
use super::survey::Survey;
use super::{author, images, lifecycle, previous_nodes, ps};
use anyhow::{Context as _, ensure};
use decide::{Treatment, data_problems, treatment};
use skiff_base::escape::Escape as _;
use skiff_compose::{Conversion, Service, addresses, copies, pins};
use skiff_json::Value;
use skiff_types::meta;

/// Return to the images and settings of an earlier release; the data in volumes stays as it is
#[derive(clap::Args, Debug)]
pub struct RollbackArgs {
    /// A number of `skiff compose history` [default: the last successful release before the current one]
    release: Option<u32>,
    #[command(flatten)]
    waiting: WaitArgs,
}

/// The services of an earlier release, by what happens to them.
#[derive(Default)]
struct Restoration {
    /// The services that run.
    conversion: Conversion,
    /// The Jobs that get their earlier settings, but do not run.
    parked: Vec<Service>,
    problems: Vec<String>,
}

pub async fn run(objects: &Objects, project: &ProjectArgs, args: RollbackArgs) -> anyhow::Result<()> {
    let waiting = args.waiting;
    waiting.lock(objects, "rollback").await?;

    let survey = Survey::load(objects).await?;
    project.ensure_is_deployed_project(objects, &survey).await?;
    let releases = Releases::load_and_adopt(objects, &survey.live).await?;
    let target = releases.rollback_target(args.release)?.clone();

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
    images::ensure_available(objects, &conversion, &survey.live, waiting.progress).await.with_context(|| {
        format!("no service was changed, because release {} cannot run; choose another release", target.number)
    })?;

    let scope = Scope { is_whole_project: true, removes_orphans: true };
    let plan = Plan::new(objects, &survey, &conversion, scope).await?;
    let cause = Cause {
        user: author::user(objects).await,
        commit: target.cause.commit.clone(),
        rollback_to: Some(target.number),
    };

    let changes = &ChangeArgs::default();
    let deployment = Deployment { objects, waiting, changes, survey, conversion, parked, plan, releases, cause, scope };
    let parked_names: Vec<_> = deployment.parked.iter().map(|job| job.name.clone()).collect();
    let sites = deployment.roll_out(content, Rollout::Restore).await?;
    previous_nodes::clear(objects).await?;

    report(&target, &parked_names);
    ps::summarize(objects, &sites).await
}

fn report(target: &Release, parked: &[String]) {
    eprintln!("rolled back to release {}; the data in volumes is not rolled back", target.number);
    for name in parked.iter().map(|name| name.one_line()) {
        eprintln!("{name} did not run again, because it may change data; `skiff compose start {name}` runs it");
    }
}

impl Restoration {
    fn new(content: &[Value], survey: &Survey) -> Restoration {
        let mut restoration = Restoration::default();
        restoration.conversion.record = survey.stored.record.clone();
        let workloads: Vec<_> = content.iter().chain(&survey.live).filter(|object| is_workload(object)).collect();

        for workload in content.iter().filter(|object| is_workload(object)) {
            let live = survey.live.iter().find(|live| is_workload(live) && service(live) == service(workload));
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

fn restore_service(workload: &Value, content: &[Value], live: &[Value]) -> Service {
    let name = service(workload);
    let containers = specs(template(workload)).map(|spec| meta::str_at(spec, &["name"]).to_owned());
    let guests = containers.filter(|container| container != name).collect();

    let mut workload = workload.clone();
    let deployed: Vec<_> = live.iter().filter(|object| is_workload(object)).cloned().collect();
    pins::keep_deployed_images(&mut workload, &deployed);

    let parts = content.iter().filter(|object| service(object) == name && !is_workload(object));
    let objects = parts.cloned().chain([workload]).collect();
    let mut restored = Service { name: name.to_owned(), objects, guests, ..Service::default() };
    copies::assign_versions(&mut restored, live);
    restored
}
