//! One task for all pods: it takes the level and gives each pod's task its part.
//!
//! At first it finds what an agent before it left: pods with a record and a living sandbox are adopted and go on; a
//! sandbox without a record is removed. Nothing is stopped for being unwanted before the level is known to be whole.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, Pod, Secret};
use skiff_api::reads::{self, Reads};
use skiff_runtime::Pod as RuntimePod;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::actor::{Actor, Input};
use crate::caught::caught;
use crate::context::{Context, PodsConfig, PodsDeps};
use crate::desired::{Desired, Report};
use crate::leftovers;
use crate::life::allocation::Ledger;
use crate::life::record::Record;
use crate::objects::Key;
use crate::pressure::conditions::Strain;
use crate::pressure::{excess, shutdown, watcher};
use crate::spec::critical::is_static;
use crate::spec::translate::{PodPaths, identity};
use crate::steps::mounts;
use crate::storage::reclaim;
use crate::streams::visible::Directory;

/// The pods of this node. Dropping it leaves them running.
pub struct Pods {
    ctx: Arc<Context>,
    directory: Directory,
    /// They end with this.
    _tasks: JoinSet<()>,
}

impl Pods {
    /// Recovers what is there and follows the level from then on.
    pub async fn start(
        config: PodsConfig,
        deps: PodsDeps,
        desired: watch::Receiver<Arc<Desired>>,
        reports: mpsc::Sender<Report>,
    ) -> anyhow::Result<Pods> {
        skiff_runtime::private::dir(&config.root_dir)?;
        let ctx = Arc::new(Context {
            config,
            deps,
            desired,
            reports,
            ledger: watch::Sender::new(Ledger::default()),
            occupancy: Arc::default(),
            strain: watch::Sender::new(Strain::default()),
            events: Mutex::default(),
        });
        let directory = Directory::default();
        let mut manager = Manager {
            ctx: ctx.clone(),
            directory: directory.clone(),
            pods: BTreeMap::new(),
            over: BTreeSet::new(),
            tasks: JoinSet::new(),
            setbacks: BTreeMap::new(),
        };
        manager.recover().await?;
        let mut tasks = JoinSet::new();
        let unknown = mounts::pods(&manager.ctx).into_iter().filter(|uid| !manager.pods.contains_key(uid));
        tasks.spawn(mounts::sweep(manager.ctx.clone(), unknown.collect()));
        tasks.spawn(reclaim::run(manager.ctx.clone(), directory.clone()));
        tasks.spawn(watcher::run(manager.ctx.clone(), directory.clone()));
        tasks.spawn(excess::run(ctx.clone(), directory.clone()));
        tasks.spawn(manager.run());
        Ok(Pods { ctx, directory, _tasks: tasks })
    }

    /// Ends all pods because the machine goes down, with so much time for the ordinary and then for the critical ones. Gives how many have not ended.
    pub async fn shut_down(&self, periods: [Duration; 2]) -> usize {
        shutdown::run(&self.ctx, &self.directory, periods).await
    }

    /// Logs, exec, attach and port forwarding.
    pub fn streams(&self) -> &Directory {
        &self.directory
    }
}

struct Known {
    input: watch::Sender<Input>,
    /// What it reads, as its object says.
    reads: Arc<Reads>,
    /// What it refers to, as it last was.
    objects: Vec<Object>,
}

/// An object that a pod refers to; two are the same only if they are the same allocation.
#[derive(Clone)]
enum Object {
    Map(Option<Arc<ConfigMap>>),
    Secret(Option<Arc<Secret>>),
    Volume(Option<Arc<PersistentVolume>>),
}

impl Object {
    /// Where it lies; None where there is none.
    fn place(&self) -> Option<*const ()> {
        match self {
            Object::Map(map) => map.as_ref().map(|it| Arc::as_ptr(it).cast()),
            Object::Secret(secret) => secret.as_ref().map(|it| Arc::as_ptr(it).cast()),
            Object::Volume(volume) => volume.as_ref().map(|it| Arc::as_ptr(it).cast()),
        }
    }
}

impl PartialEq for Object {
    fn eq(&self, other: &Object) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other) && self.place() == other.place()
    }
}

struct Manager {
    ctx: Arc<Context>,
    directory: Directory,
    /// By UID.
    pods: BTreeMap<String, Known>,
    /// Pods of the level that have left nothing here any more. Their objects may stay for long (a finalizer holds them);
    /// a task for one would find nothing to do, end, and be started again without a pause.
    over: BTreeSet<String>,
    tasks: JoinSet<(String, Ended)>,
    /// How often a pod's task has panicked.
    setbacks: BTreeMap<String, u32>,
}

/// How a pod's task came to its end.
enum Ended {
    /// The pod has left nothing here any more.
    Over,
    /// A bug, and what it said. The pod itself goes on.
    Panicked(String),
    /// A pod whose task panicked has been set aside for long enough.
    SetAside,
}

/// A pod whose task panicked gets another one after this, and after twice as long each further time.
const SET_ASIDE_MIN: Duration = Duration::from_secs(1);
const SET_ASIDE_MAX: Duration = Duration::from_secs(300);

impl Manager {
    async fn recover(&mut self) -> anyhow::Result<()> {
        let mut found: BTreeMap<String, (RuntimePod, bool)> = BTreeMap::new();
        for recovered in self.ctx.deps.runtime.recover().await? {
            found.insert(recovered.pod.spec().id.clone(), (recovered.pod, recovered.alive));
        }
        let entries = std::fs::read_dir(&self.ctx.config.root_dir)?.flatten();
        for dir in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
            let Some(record) = Record::load(&dir.path()) else { continue };
            let uid = identity(&record.pod).uid;
            let made = match found.remove(&uid) {
                Some((pod, true)) => Some(pod),
                Some((pod, false)) => {
                    pod.delete().await?;
                    None
                }
                None => None,
            };
            tracing::info!(pod = %name(&record.pod), alive = made.is_some(), "adopted a pod of the previous agent");
            let (input, receiver) = watch::channel(Input { pod: Arc::new(record.pod.clone()), ..Input::default() });
            let objects = Vec::new();
            self.pods.insert(uid.clone(), Known { input, reads: Arc::default(), objects });
            let actor = Actor::adopt(self.ctx.clone(), self.directory.clone(), receiver, record, made);
            self.spawn(uid, actor);
        }
        for (uid, (pod, _)) in found {
            tracing::warn!(%uid, "removing a sandbox that has no pod record");
            let _ = self.ctx.deps.network.detach(uid).await;
            pod.delete().await?;
        }
        Ok(())
    }

    fn name_of(&self, uid: &str) -> String {
        self.pods.get(uid).map_or_else(|| uid.to_owned(), |known| name(&known.input.borrow().pod))
    }

    fn spawn(&mut self, uid: String, actor: Actor) {
        let name = self.name_of(&uid);
        self.tasks.spawn(async move {
            let ended = caught("pod", &name, actor.run()).await;
            let ended = ended.map_or_else(Ended::Panicked, |()| Ended::Over);
            (uid, ended)
        });
    }

    /// What a pod's task leaves when it ends.
    async fn settle(&mut self, uid: String, ended: Ended) {
        match ended {
            Ended::Over => {
                self.setbacks.remove(&uid);
                // A file that comes back is the same pod again.
                if !self.pods.remove(&uid).is_some_and(|known| is_static(&known.input.borrow().pod)) {
                    self.over.insert(uid);
                }
            }
            Ended::Panicked(said) => {
                let count = self.setbacks.entry(uid.clone()).or_default();
                let wait = SET_ASIDE_MIN.saturating_mul(1 << (*count).min(16)).min(SET_ASIDE_MAX);
                *count += 1;
                let pod = self.name_of(&uid);
                tracing::error!(%pod, "the pod's task panicked and restarts in {} s: {said}", wait.as_secs());
                self.tasks.spawn(async move {
                    tokio::time::sleep(wait).await;
                    (uid, Ended::SetAside)
                });
            }
            Ended::SetAside => self.take_up(uid).await,
        }
    }

    /// Gives a pod a new task, which finds the pod as an agent that was restarted does.
    async fn take_up(&mut self, uid: String) {
        let Some(known) = self.pods.get(&uid) else { return };
        let input = known.input.subscribe();
        let pod = input.borrow().pod.clone();
        let dir = PodPaths::new(&self.ctx.config.root_dir, &self.ctx.config.log_dir, &identity(&pod)).dir;
        let made = self.ctx.deps.runtime.recover_pod(&uid).await.filter(|found| found.alive).map(|found| found.pod);
        let (ctx, directory) = (self.ctx.clone(), self.directory.clone());
        let actor = match Record::load(&dir) {
            Some(record) => Actor::adopt(ctx, directory, input, record, made),
            None => Actor::new(ctx, directory, input),
        };
        self.spawn(uid, actor);
    }

    async fn run(mut self) {
        let mut desired = self.ctx.desired.clone();
        let mut has_swept = false;
        loop {
            let level = desired.borrow_and_update().clone();
            self.take(&level);
            if level.synced && !std::mem::replace(&mut has_swept, true) {
                self.sweep();
            }
            tokio::select! {
                changed = desired.changed() => if changed.is_err() { return },
                Some(done) = self.tasks.join_next() => match done {
                    Ok((uid, ended)) => self.settle(uid, ended).await,
                    Err(error) => tracing::error!("a pod's task ended: {error}"),
                },
            }
        }
    }

    /// Removes what belongs to no pod, now that all are known.
    fn sweep(&self) {
        self.ctx.deps.devices.take_back(|uid| !self.pods.contains_key(uid));
        let left = leftovers::find(&self.ctx.config, |uid| self.pods.contains_key(uid));
        tokio::task::spawn_blocking(move || leftovers::remove(&left));
    }

    /// A static pod whose file has changed begins when the one before it is gone: they want the same ports and files.
    fn waits_for_namesake(&self, pod: &Pod, uid: &str) -> bool {
        let is_namesake = |other: &Pod| {
            (&other.metadata.namespace, &other.metadata.name) == (&pod.metadata.namespace, &pod.metadata.name)
        };
        is_static(pod)
            && !self.pods.contains_key(uid)
            && self.pods.values().any(|known| is_namesake(&known.input.borrow().pod))
    }

    fn take(&mut self, level: &Desired) {
        let mut wanted = BTreeSet::new();
        for pod in level.pods.values() {
            let uid = identity(pod).uid;
            wanted.insert(uid.clone());
            if self.over.contains(&uid) || self.waits_for_namesake(pod, &uid) {
                continue;
            }
            let known = self.pods.get_mut(&uid);
            let same = known.as_ref().filter(|known| Arc::ptr_eq(&known.input.borrow().pod, pod));
            let reads = same.map_or_else(|| Arc::new(reads::of_pod(&serde_json::json!(**pod))), |k| k.reads.clone());
            let objects = objects(pod, &reads, level);
            let lacks_volumes = objects.contains(&Object::Volume(None));
            match known {
                Some(known) => {
                    known.reads = reads;
                    let touched = known.objects != objects;
                    known.objects = objects;
                    known.input.send_if_modified(|input| {
                        let changed = touched || input.removed || !Arc::ptr_eq(&input.pod, pod);
                        if changed {
                            let objects = input.objects + u64::from(touched);
                            *input = Input { pod: pod.clone(), removed: false, lacks_volumes, objects };
                        }
                        changed
                    });
                }
                None => {
                    let (input, receiver) =
                        watch::channel(Input { pod: pod.clone(), removed: false, lacks_volumes, objects: 0 });
                    self.pods.insert(uid.clone(), Known { input, reads, objects });
                    let actor = Actor::new(self.ctx.clone(), self.directory.clone(), receiver);
                    self.spawn(uid, actor);
                }
            }
        }
        self.over.retain(|uid| !level.synced || wanted.contains(uid));
        for (_, known) in self.pods.iter().filter(|(uid, _)| !wanted.contains(*uid)) {
            // Which static pods there are is known without any server.
            known.input.send_if_modified(|input| {
                (level.synced || is_static(&input.pod)) && !std::mem::replace(&mut input.removed, true)
            });
        }
    }
}

/// `NAMESPACE/NAME`, for logs.
fn name(pod: &Pod) -> String {
    let id = identity(pod);
    format!("{}/{}", id.namespace, id.name)
}

/// The ConfigMaps and Secrets that a pod reads, and the volumes of its claims, as they are in this level.
fn objects(pod: &Pod, reads: &Reads, level: &Desired) -> Vec<Object> {
    let namespace = pod.metadata.namespace.clone().unwrap_or_default();
    let key = |name: &String| -> Key { (namespace.clone(), name.clone()) };
    let object = |(resource, name): &(&'static str, String)| match *resource {
        "configmaps" => Some(Object::Map(level.config_maps.get(&key(name)).cloned())),
        "secrets" => Some(Object::Secret(level.secrets.get(&key(name)).cloned())),
        "persistentvolumeclaims" => Some(Object::Volume(level.volumes.get(&key(name)).cloned())),
        _ => None,
    };
    reads.iter().filter_map(object).collect()
}
