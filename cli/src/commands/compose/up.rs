//! `skiff compose up`: plans and prepares everything, then applies the services in the order of `depends_on`.

use super::attached::AttachArgs;
use super::images::ImageArgs;
use super::objects::{CLAIM, Objects, REQUESTS_MAX, is_stopped, is_workload, kind, service, template};
use super::plan::{Plan, lines};
use super::project::{ConvertArgs, ProjectArgs};
use super::state::{self, WaitArgs};
use super::survey::Survey;
use super::update::{self, Preparation};
use super::writers::Writer;
use super::{earlier, fill, lifecycle, ports, previous_nodes, ps};
use crate::commands::shared::deploy::{Journal, SETTLE_TIME};
use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skiff_compose::{Condition, Conversion, OneOff, Project, Service, Settings, dns_label};
use skiff_daemon::escape::Escape as _;
use skiff_json::{Value, json};
use skiff_types::compose::IMAGE_IDS;
use skiff_types::meta;
use std::process::ExitCode;
use std::time::Duration;

/// Long enough to see a container exit at its start.
const BRIEF_SETTLE_TIME: Duration = Duration::from_millis(200);

/// Create or update the project's services, and wait until they are ready
#[derive(clap::Args, Debug)]
pub struct UpArgs {
    #[command(flatten)]
    convert: ConvertArgs,
    /// Return once the containers have started, ready or not
    #[arg(short, long)]
    detach: bool,
    /// Wait for all services, even with --detach
    #[arg(long)]
    wait: bool,
    /// Wait, and restore the previous services after a failure or Ctrl-C; no volume is deleted
    #[arg(long, conflicts_with_all = ["no_start", "renew_anon_volumes", "rebind", "AttachArgs"])]
    atomic: bool,
    #[command(flatten)]
    common: DeployArgs,
    #[command(flatten)]
    changes: ChangeArgs,
    #[command(flatten)]
    attach: AttachArgs,
}

/// The flags that `up` and `run` share.
#[derive(clap::Args, Debug)]
pub struct DeployArgs {
    #[command(flatten)]
    images: ImageArgs,
    /// Leave the dependencies of the named services as they are
    #[arg(long)]
    no_deps: bool,
    /// Remove the services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    pub waiting: WaitArgs,
}

#[derive(clap::Args, Debug, Default)]
pub struct ChangeArgs {
    /// Replace the pods even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Keep the settings of the services that exist
    #[arg(long, conflicts_with_all = ["force_recreate", "renew_anon_volumes", "rebind"])]
    no_recreate: bool,
    /// Create new services stopped
    #[arg(long)]
    no_start: bool,
    /// Give the services new anonymous volumes; the old PVCs remain
    #[arg(short = 'V', long)]
    renew_anon_volumes: bool,
    /// Number of pods, in place of the file's; repeatable
    #[arg(long, value_name = "SERVICE=NUMBER")]
    scale: Vec<String>,
    /// Choose the place of the bind mounts at or below this path again; no data is moved or deleted
    #[arg(long, value_name = "PATH", conflicts_with_all = ["services", "no_deps"])]
    rebind: Vec<String>,
    /// Stop the changed services first, and kill their containers after this time
    #[arg(short, long, value_name = "SECONDS", value_parser = skiff_types::duration::parse_whole_seconds::<u64>)]
    timeout: Option<u64>,
    /// Accepted for compatibility
    #[arg(long, hide = true)]
    no_color: bool,
}

pub async fn run(project: &ProjectArgs, args: UpArgs) -> anyhow::Result<ExitCode> {
    let objects = &project.connect()?;
    let deployment = Deployment::prepare(objects, project, &args.convert, &args.common, &args.changes, None).await?;
    let deployment = Deployment { is_atomic: args.atomic, ..deployment };
    if let Some(name) = &args.attach.exit_code_from {
        let is_started = deployment.conversion.images.iter().any(|image| image.service == dns_label(name));
        ensure!(is_started, "--exit-code-from: {name} is not among the services to start");
    }

    if args.atomic {
        deployment.apply_atomically().await?;
    } else {
        deployment.apply().await?;
        if args.attach.is_set() || (args.detach && !args.wait) {
            let goals = deployment.workloads().map(|workload| (workload, Condition::Started));
            deployment.wait(goals.collect(), Duration::ZERO).await?;
        } else {
            deployment.wait_for_all(BRIEF_SETTLE_TIME).await?;
        }
    }
    previous_nodes::clear(objects).await?;

    if args.attach.is_set() {
        let workloads: Vec<_> = deployment.workloads().cloned().collect();
        return args.attach.run(objects, &workloads, args.common.waiting).await;
    }

    ports::warn_of_taken_ports(objects).await?;
    super::sites::warn_of_conflicts(objects).await?;
    ps::run(objects, &ps::PsArgs::default()).await?;
    Ok(ExitCode::SUCCESS)
}

/// A change that has passed its checks, and whose images and volumes exist.
pub struct Deployment<'a> {
    objects: &'a Objects,
    waiting: WaitArgs,
    changes: &'a ChangeArgs,
    survey: Survey,
    pub conversion: Conversion,
    plan: Plan,
    is_atomic: bool,
}

impl ChangeArgs {
    fn add_to(&self, settings: &mut Settings, project: &Project) -> anyhow::Result<()> {
        let enabled = project.enabled_services(&settings.profiles);
        for entry in &self.scale {
            let parsed = entry.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)));
            let (name, count) = parsed.with_context(|| format!("--scale {entry} is not SERVICE=NUMBER"))?;
            ensure!(
                enabled.contains(&name) || settings.services.contains(&name),
                "--scale: there is no service {name}"
            );
            settings.scale.insert(dns_label(&name), count);
        }

        if self.force_recreate {
            for name in if settings.services.is_empty() { &enabled } else { &settings.services } {
                *settings.record.recreations.entry(dns_label(name)).or_default() += 1;
            }
        }

        let dir = std::env::current_dir()?;
        settings.rebind = self.rebind.iter().map(|path| skiff_compose::absolute(&dir, path)).collect();
        settings.renews_anonymous = self.renew_anon_volumes;
        Ok(())
    }
}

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

impl<'a> Deployment<'a> {
    /// Does everything that can fail without changing a service.
    pub async fn prepare(
        objects: &'a Objects,
        source: &ProjectArgs,
        selection: &ConvertArgs,
        common: &DeployArgs,
        changes: &'a ChangeArgs,
        one_off: Option<&OneOff>,
    ) -> anyhow::Result<Deployment<'a>> {
        let mut project = source.load()?;
        let mut settings = source.settings(&project, selection);
        if let Some(one_off) = one_off {
            one_off.add_to(&mut project, &settings.namespace, &std::env::current_dir()?)?;
            settings.one_off = Some(one_off.name.clone());
        }

        let mut survey = Survey::load(objects).await?;
        survey.complete(&mut settings)?;
        settings.record.has_ingresses = selection.traefik.unwrap_or(settings.record.has_ingresses);
        changes.add_to(&mut settings, &project)?;

        // The first conversion names the images, whose settings the second one needs.
        let progress = common.waiting.progress;
        let draft = convert(&project, &settings, common)?;
        survey.ensure_namespace(objects).await?;
        common.images.build_all(objects, source, &draft, progress).await?;
        let failures = common.images.inspect_all(objects, &draft, &mut settings.record, progress).await;
        ensure!(failures.is_empty(), "{}\nno service was changed", failures.join("\n"));

        let mut conversion = convert(&project, &settings, common)?;
        for warning in &conversion.warnings {
            eprintln!("warning: {}", warning.one_line());
        }
        if settings.services.is_empty() {
            conversion.record.images.retain(|name, _| conversion.images.iter().any(|image| image.name == *name));
        }

        if !changes.force_recreate && !changes.renew_anon_volumes && !changes.no_recreate {
            earlier::ensure_no_files_are_lost(objects, &survey, &conversion).await?;
            earlier::keep_replicas(objects, &survey, &mut conversion).await?;
        }

        for service in &mut conversion.services {
            let live: Vec<_> =
                survey.live.iter().filter(|live| super::objects::service(live) == service.name).collect();
            let workload = live.iter().find(|live| is_workload(live));
            if changes.no_recreate && workload.is_some() {
                service.objects = live.into_iter().rev().cloned().collect();
                service.image_volumes.clear();
            } else if changes.no_start
                && workload.is_none_or(|live| is_stopped(live))
                && let Some(workload) = service.objects.last_mut()
            {
                lifecycle::mark_stopped(workload);
            }
        }

        let plan = Plan::new(objects, &survey, &conversion, &settings, common.remove_orphans).await?;

        // The record precedes the data that it describes.
        survey.stored.record = conversion.record.clone();
        survey.stored.save(objects).await?;
        for claim in conversion.objects().filter(|object| kind(object) == CLAIM && plan.changes(object)) {
            objects.apply(claim, false).await?;
        }
        fill::from_folders(objects, &mut survey, &conversion, progress).await.context("no service was changed")?;
        Ok(Deployment { objects, waiting: common.waiting, changes, survey, conversion, plan, is_atomic: false })
    }

    fn workloads(&self) -> impl Iterator<Item = &Value> {
        self.conversion.services.iter().filter_map(|service| service.objects.last())
    }

    /// All waiting for services happens here.
    async fn wait(&self, mut goals: Vec<(&Value, Condition)>, settle_time: Duration) -> anyhow::Result<()> {
        if self.changes.no_start {
            return Ok(());
        }

        goals.sort_by_key(|(workload, _)| service(workload));
        goals.dedup();
        let goals: Vec<_> =
            goals.into_iter().map(|(workload, until)| state::goal(self.objects, workload, until)).collect();
        self.waiting.waiter(self.objects, settle_time).until(&goals).await
    }

    async fn wait_for_all(&self, settle_time: Duration) -> anyhow::Result<()> {
        self.wait(self.workloads().map(|workload| (workload, Condition::Healthy)).collect(), settle_time).await
    }

    /// The project's record is not restored, because the volumes that it describes stay.
    async fn apply_atomically(&self) -> anyhow::Result<()> {
        let objects = self.objects;
        for service in self.conversion.services.iter().filter(|service| !service.image_volumes.is_empty()) {
            let live = service.objects.last().and_then(|workload| self.survey.find(workload));
            ensure!(
                live.is_none_or(|live| meta::annotation(template(live), IMAGE_IDS).is_some()),
                "the data of {} must move from its container to a volume, which cannot be rolled back; run `skiff compose \
                 up` once without --atomic\nno service was changed",
                service.name
            );
        }

        let mut journal = Journal::default();
        let is_written =
            |object: &&Value| self.plan.changes(object) || self.survey.find(object).is_some_and(is_stopped);
        for object in self.conversion.objects().filter(is_written).chain(&self.plan.stale) {
            journal.record(state::target(objects, object), objects.get(object).await?, true);
        }

        let deploy = async {
            self.apply().await?;
            self.wait_for_all(SETTLE_TIME).await
        };
        let result =
            journal.guard(&self.waiting.waiter(objects, Duration::ZERO), deploy, self.halt_new_writers()).await;

        // Loopback ports are in the status of Services, which a rollback does not write.
        if result.is_err()
            && let Err(error) = self.republish().await
        {
            eprintln!("warning: the previous ports on localhost are not restored: {error:#}");
        }
        result
    }

    /// Stops the services that have taken over the data of another one, which is about to return.
    async fn halt_new_writers(&self) -> anyhow::Result<()> {
        let mut stopping = Vec::new();
        for workload in self.workloads() {
            let gained = Writer::read(workload).except(self.survey.find(workload));
            let mut former = self.plan.yielding.iter().chain(&self.plan.stale);
            if former.any(|other| gained.shared(&Writer::read(other)).is_some()) {
                stopping.extend(self.objects.get(workload).await?);
            }
        }
        lifecycle::halt(self.objects, &stopping, None, self.waiting).await
    }

    async fn republish(&self) -> anyhow::Result<()> {
        for live in self.objects.list(&["Service"]).await? {
            ports::publish_on_loopback(self.objects, &self.survey, &live, &live).await?;
        }
        Ok(())
    }

    pub async fn apply(&self) -> anyhow::Result<()> {
        let objects = self.objects;
        for service in &self.conversion.services {
            // It stops at once, so that it accepts no write that the copy lacks.
            if let Some(copied) = earlier::copy_to_volumes(objects, &self.survey, service).await? {
                lifecycle::halt(objects, std::slice::from_ref(copied), None, self.waiting).await?;
            }
        }

        // The NetworkPolicies protect the pods until they are gone.
        let (workloads, parts): (Vec<_>, Vec<_>) = self.plan.stale.iter().cloned().partition(is_workload);
        let mut stopping = self.plan.yielding.clone();
        if self.changes.timeout.is_some() {
            let changed = self.workloads().filter(|workload| self.plan.changes(workload));
            stopping = changed.filter_map(|workload| self.survey.find(workload)).chain(&workloads).cloned().collect();
        }
        lifecycle::halt(objects, &stopping, self.changes.timeout, self.waiting).await?;
        self.waiting.remove(objects, &workloads).await?;
        self.waiting.remove(objects, &parts).await?;

        let pods = &objects.list(&["Pod"]).await?;
        for stage in lifecycle::in_stages(&self.workloads().cloned().collect::<Vec<_>>()) {
            let goal =
                |(name, until): (String, _)| Some((self.workloads().find(|other| service(other) == name)?, until));
            self.wait(stage.iter().flat_map(lifecycle::dependencies).filter_map(goal).collect(), Duration::ZERO)
                .await?;

            let services = self
                .conversion
                .services
                .iter()
                .filter(|converted| stage.iter().any(|other| service(other) == converted.name));
            stream::iter(services)
                .map(Ok)
                .try_for_each_concurrent(REQUESTS_MAX, |service| self.start(service, pods))
                .await?;
        }
        Ok(())
    }

    async fn start(&self, service: &Service, pods: &[Value]) -> anyhow::Result<()> {
        let objects = self.objects;
        for object in &service.objects {
            let before = self.survey.find(object);
            let live = match before {
                Some(live) if !self.plan.changes(object) => live.clone(),
                Some(live) if update::inherits_files(object, live, self.is_atomic) => {
                    previous_nodes::record(objects, live, pods).await?;
                    lifecycle::halt(objects, std::slice::from_ref(live), None, self.waiting).await?;
                    self.replace(object, before).await?
                }
                _ => self.replace(object, before).await?,
            };

            ports::publish_on_loopback(objects, &self.survey, object, &live).await?;
            if is_workload(object) && !self.changes.no_start {
                lifecycle::resume_as(objects, &live, object).await?;
                if before.is_some_and(|before| template(before) == template(&live)) {
                    self.restart_unchanged(object, &live, pods).await?;
                }
            }
        }
        Ok(())
    }

    /// Restarts the containers of a workload that keeps its pods, if they have exited or follow an updated dependency.
    async fn restart_unchanged(&self, workload: &Value, live: &Value, pods: &[Value]) -> anyhow::Result<()> {
        lifecycle::replace_exited(self.objects, live, pods).await?;

        let is_updated = |name| self.workloads().any(|other| service(other) == name && self.plan.changes(other));
        if !self.plan.changes(workload) && lifecycle::restarts_with(workload).any(is_updated) {
            lifecycle::restart_containers(self.objects, live, pods, |found| found.is_running(), None, self.waiting)
                .await?;
        }
        Ok(())
    }

    async fn replace(&self, object: &Value, before: Option<&Value>) -> anyhow::Result<Value> {
        if let Some(live) = before {
            match update::preparation(object, live) {
                Preparation::Nothing => {}
                Preparation::Delete => self.waiting.remove(self.objects, std::slice::from_ref(live)).await?,
                Preparation::SwitchToRecreate => {
                    let patch = json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}});
                    self.objects.merge(live, &patch).await?;
                }
            }
        }
        self.objects.apply(object, false).await
    }
}
