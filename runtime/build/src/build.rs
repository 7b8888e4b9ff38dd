//! A build from its Dockerfile to its image: stage by stage, asking the cache before anything is done.
//!
//! What an instruction means is decided in [`crate::state`] and [`crate::plan`]; here it is only carried out.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use skiff_runtime::image::{Credentials, Digest, ImageName, LayerRecord};
use skiff_runtime::{ImageRecord, ImageStore};
use tokio::task::block_in_place;

use crate::arguments::{Arguments, architecture_of, platform};
use crate::builder::Builder;
use crate::cache::{Entry, Key};
use crate::configuration::Configuration;
use crate::context::Context;
use crate::copy::{self, From};
use crate::dockerfile::{Copy, Dockerfile, Instruction, Kind};
use crate::error::{Error, Result};
use crate::mounts::{self, Mount};
use crate::plan::{Base, Plan, Stage};
use crate::prepare::{Inputs, Origin, Prepared};
use crate::progress::{Event, Progress};
use crate::state::{RunStep, State, Work};
use crate::tree::Filter;
use crate::{layer, place, run};

/// Layers of an image, for every store and every runtime.
const LAYERS_MAX: usize = 127;

/// What is to be built.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The directory that files are taken from.
    pub context: PathBuf,
    /// The Dockerfile; `Dockerfile` in the context unless given.
    pub dockerfile: Option<PathBuf>,
    /// Names for the image, in any form.
    pub names: Vec<String>,
    /// Values for `ARG`.
    pub arguments: BTreeMap<String, String>,
    /// The stage to build; the last one unless given.
    pub target: Option<String>,
    /// Do every step again.
    pub no_cache: bool,
    /// Fetch images anew that are here.
    pub pull: bool,
    /// `linux/amd64`; this machine's unless given.
    pub platform: Option<String>,
    /// Labels beside those of the Dockerfile.
    pub labels: BTreeMap<String, String>,
    /// What steps may mount, by name.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// No file and no date is newer (seconds since 1970; `SOURCE_DATE_EPOCH`).
    pub newest: Option<i64>,
    /// Passwords of registries, as Docker's configuration file has them; may be empty.
    pub docker_config: Vec<u8>,
}

/// Somebody else who may have an image that is not here: a cluster, say.
pub trait ImageSource: Send + Sync {
    /// Brings an image into a store, if they have it.
    fn fetch(&self, store: &ImageStore, image: &str) -> impl Future<Output = bool> + Send;
}

/// Nobody.
impl ImageSource for () {
    async fn fetch(&self, _: &ImageStore, _: &str) -> bool {
        false
    }
}

/// Builds an image and keeps it under its names.
///
/// # Errors
/// The Dockerfile is wrong or a step fails, with its line.
pub async fn build(
    builder: &Builder,
    options: &Options,
    elsewhere: &impl ImageSource,
    progress: &dyn Progress,
) -> Result<ImageRecord> {
    let names = options.names.iter().map(|name| tag(name)).collect::<Result<Vec<_>>>()?;
    let target = architecture_of(options.platform.as_deref().unwrap_or("local")).map_err(Error::new)?;
    let (context, file) = Context::open(&options.context, options.dockerfile.as_deref(), &builder.known_files())?;
    let mut arguments = Arguments::new(options.arguments.clone(), &format!("linux/{target}"), file.escape);
    for name in arguments.unused(&file.instructions) {
        progress
            .tell(Event::Warning(format!("the Dockerfile has no ARG {name}, so --build-arg {name} changes nothing")));
    }
    let plan = Plan::new(file, &mut arguments, options.target.as_deref())?;
    // Nothing that is made here may be collected before the image refers to it.
    let _writing = builder.images().writing();
    let mut build = Build {
        builder,
        options,
        elsewhere,
        progress,
        context,
        arguments,
        plan,
        target,
        done: BTreeMap::new(),
        made: Mutex::default(),
    };
    let result = build.stages().await;
    // What was made before a failure need not be made again.
    let settled = builder.settle(&mut build.made());
    let state = result?;
    settled?;
    build.context.remember()?;
    build.finish(state, &names)
}

fn tag(text: &str) -> Result<ImageName> {
    let name = ImageName::parse(text)?;
    match name.digest {
        None => Ok(name),
        Some(_) => Err(Error::new(format!("{text} names a digest, which comes of the content: give a name and a tag"))),
    }
}

struct Build<'a, O> {
    builder: &'a Builder,
    options: &'a Options,
    elsewhere: &'a O,
    progress: &'a dyn Progress,
    context: Context,
    arguments: Arguments,
    plan: Plan,
    /// The architecture of stages that name none.
    target: &'static str,
    /// Stages that are complete.
    done: BTreeMap<usize, State>,
    /// What the cache does not know to be on the disk yet.
    made: Mutex<Vec<(String, Entry)>>,
}

impl<O: ImageSource> Build<'_, O> {
    async fn stages(&mut self) -> Result<State> {
        let mut last = State::default();
        for number in self.plan.needed.clone() {
            last = self.stage(number).await?;
            self.done.insert(number, last.clone());
        }
        Ok(last)
    }

    async fn stage(&self, number: usize) -> Result<State> {
        let stage = self.plan.stages[number].clone();
        let place = stage.from.place.clone();
        let mut state = match &stage.base {
            Base::Scratch => {
                let mut configuration = Configuration::scratch();
                configuration.architecture = self.architecture(number).into();
                State::new(configuration, Vec::new())
            }
            Base::Stage(below) => self.done.get(below).map(State::below).unwrap_or_default(),
            Base::Image(name) => self.image(number, name).await.map_err(|error| error.at(&place))?,
        };
        let triggers = std::mem::take(&mut state.configuration.config.on_build);
        let mut instructions = Vec::new();
        for text in &triggers {
            instructions.extend(Dockerfile::read_trigger(text, &place)?);
        }
        instructions.extend(stage.instructions.iter().cloned());
        let of = 1 + instructions.iter().filter(|instruction| is_step(instruction)).count();
        let name = self.label(number, &stage);
        let mut count = 1;
        self.tell(name.as_deref(), count, of, &stage.from.text);
        for instruction in &instructions {
            let work = state.take(instruction, &self.arguments)?;
            if is_step(instruction) {
                count += 1;
                self.tell(name.as_deref(), count, of, &instruction.text);
            }
            let begun = Instant::now();
            let entry = self.work(number, &state, work).await.map_err(|error| error.at(&instruction.place))?;
            match &entry {
                Some((_, true)) => self.progress.tell(Event::Cached),
                Some((_, false)) => self.progress.tell(Event::Done { ms: begun.elapsed().as_millis() }),
                None => {}
            }
            let entry = entry.map(|(entry, _)| entry);
            let created = entry.as_ref().map(|entry| entry.created.clone());
            state.record(&instruction.text, entry.and_then(|entry| entry.layer), created.as_deref());
            if state.layers.len() > LAYERS_MAX {
                let why = format!(
                    "the image has more than {LAYERS_MAX} layers now: join steps, RUN one && two, or copy into a new stage"
                );
                return Err(Error::new(why).at(&instruction.place));
            }
        }
        Ok(state)
    }

    fn architecture(&self, mut stage: usize) -> &'static str {
        while let Base::Stage(below) = self.plan.stages[stage].base {
            stage = below;
        }
        self.plan.stages[stage].architecture.unwrap_or(self.target)
    }

    fn label(&self, number: usize, stage: &Stage) -> Option<String> {
        let alone = self.plan.stages.len() == 1;
        stage.name.clone().or_else(|| (!alone).then(|| format!("stage-{number}")))
    }

    fn tell(&self, stage: Option<&str>, number: usize, of: usize, text: &str) {
        self.progress.tell(Event::Step { stage, number, of, text });
    }

    /// Does what an instruction wants of files; whether it was known.
    async fn work(&self, stage: usize, state: &State, work: Work) -> Result<Option<(Entry, bool)>> {
        match work {
            Work::Nothing => Ok(None),
            Work::Directory { path, owner } => self.directory(state, &path, &owner).map(Some),
            Work::Copy(copy) => self.copy(stage, state, &copy).await.map(Some),
            Work::Run(step) => self.run(stage, state, &step).await.map(Some),
        }
    }

    fn made(&self) -> MutexGuard<'_, Vec<(String, Entry)>> {
        self.made.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the cache has by this key.
    fn known(&self, key: &str) -> Option<(Entry, bool)> {
        let known = if self.options.no_cache { None } else { self.builder.cache.get(key, self.builder.images()) }?;
        if known.boot.is_some() {
            // Another build made it, and has not seen to it that it is on the disk.
            self.made().push((key.to_owned(), known.clone()));
        }
        Some((known, true))
    }

    /// Notes what was made now. It counts for this boot at once, and for others when it is on the disk.
    fn note(&self, key: String, layer: Option<LayerRecord>) -> Result<(Entry, bool)> {
        let now = jiff::Timestamp::now().as_second();
        let created = jiff::Timestamp::from_second(self.options.newest.unwrap_or(now)).unwrap_or_default().to_string();
        let entry = Entry { layer, created, boot: Some(skiff_runtime::boot_id()) };
        self.builder.cache.put(&key, &entry)?;
        self.made().push((key, entry.clone()));
        Ok((entry, false))
    }

    fn directory(&self, state: &State, path: &str, owner: &str) -> Result<(Entry, bool)> {
        let mut key = Key::new("directory", &state.layers, self.options.newest);
        key.add(path.as_bytes());
        key.add(owner.as_bytes());
        let key = key.finish();
        if let Some(known) = self.known(&key) {
            return Ok(known);
        }
        let (store, newest) = (self.builder.images(), self.options.newest);
        let layer = block_in_place(|| {
            let own = store.scratch()?;
            store.visit(&store.names(&state.layers), Some(own.path()), |root| {
                let owner = if owner.is_empty() { (0, 0) } else { copy::known_owner(root, owner)? };
                place::directory(root, path, owner)
                    .map_err(|error| Error::new(format!("make the directory {path}: {error}")))
            })??;
            layer::commit(store, &own.path().join("upper"), &state.layers, newest)
        })?;
        self.note(key, layer)
    }

    async fn copy(&self, stage: usize, state: &State, copy: &Copy) -> Result<(Entry, bool)> {
        let layers = match &copy.from {
            Some(name) => Some(self.layers_of(stage, name).await?),
            None => None,
        };
        let from = layers.map_or_else(|| From::Context(&self.context), From::Layers);
        let store = self.builder.images();
        let selection = copy::select(store, copy, &from).await?;
        // A linked copy is the same on every image, but for the names of owners.
        let below = if copy.link && copy.chown.is_none() { &[][..] } else { &state.layers };
        let mut key = Key::new("copy", below, self.options.newest);
        key.copy(copy);
        key.sources(&selection.chosen);
        key.sources(&selection.made);
        if let From::Layers(layers) = &from {
            key.layers(layers);
            copy.sources.iter().for_each(|source| key.add(source.as_bytes()));
        }
        let key = key.finish();
        if let Some(known) = self.known(&key) {
            return Ok(known);
        }
        let newest = self.options.newest;
        let layer = block_in_place(|| copy::apply(store, copy, &from, &selection, &state.layers, newest))?;
        self.note(key, layer)
    }

    async fn run(&self, stage: usize, state: &State, step: &RunStep) -> Result<(Entry, bool)> {
        let (own, wanted) = (platform(), format!("linux/{}", self.architecture(stage)));
        if own != wanted {
            let advice = "do it in a stage FROM --platform=$BUILDPLATFORM, and COPY --from that";
            return Err(Error::new(format!("this machine is {own}, and runs nothing for {wanted}: {advice}")));
        }
        let mut key = Key::new("run", &state.layers, self.options.newest);
        key.step(step);
        let mut mounts = Vec::new();
        for text in &step.mounts {
            let mount = mounts::read(text, &step.cwd).map_err(Error::new)?;
            let origin = match &mount {
                Mount::Bind { from: Some(name), .. } => {
                    let layers = self.layers_of(stage, name).await?;
                    key.layers(&layers);
                    Some(Origin::Layers(layers))
                }
                Mount::Bind { source, .. } => {
                    let chosen = block_in_place(|| self.context.tree().find(source, &Filter::default()))?;
                    key.sources(&chosen);
                    Some(Origin::Context(chosen))
                }
                _ => None,
            };
            mounts.push((mount, origin));
        }
        let key = key.finish();
        if let Some(known) = self.known(&key) {
            return Ok(known);
        }
        let store = self.builder.images();
        let (scratch, caches) = (store.scratch()?, self.builder.caches());
        let inputs = Inputs {
            store,
            context: &self.context,
            secrets: &self.options.secrets,
            caches: &caches,
            scratch: &scratch,
        };
        let prepared = block_in_place(|| Prepared::new(&inputs, step, &mounts))?;
        let newest = self.options.newest;
        let layer = run::run(self.builder.runtime(), step, &prepared, &state.layers, newest, self.progress).await?;
        self.note(key, layer)
    }

    /// The files of an earlier stage, or of an image.
    async fn layers_of(&self, stage: usize, name: &str) -> Result<Vec<LayerRecord>> {
        let Some(number) = self.plan.find(name, stage) else { return Ok(self.image(stage, name).await?.layers) };
        // Only a trigger of the image below can ask for a stage that the plan knows nothing of.
        let why = || Error::new(format!("the stage {name} is not built, because nothing in this Dockerfile needs it"));
        self.done.get(&number).map(|state| state.layers.clone()).ok_or_else(why)
    }

    /// An image from this machine, from others who have it, or from its registry.
    async fn image(&self, stage: usize, name: &str) -> Result<State> {
        let store = &self.builder.images().of_architecture(self.architecture(stage));
        let mut found = if self.options.pull { None } else { store.resolve(name) };
        if found.is_none() && self.elsewhere.fetch(store, name).await {
            found = store.resolve(name);
        }
        let record = match found {
            Some(record) => record,
            None => {
                let parsed = ImageName::parse(name)?;
                self.progress.tell(Event::Pulling { image: name });
                let credentials = Credentials::from_user_config(&self.options.docker_config, &parsed);
                store.pull(name, credentials.as_ref()).await?
            }
        };
        let configuration = serde_json::from_value(store.configuration(&record.id)?);
        let configuration =
            configuration.map_err(|error| Error::new(format!("the configuration of {name}: {error}")))?;
        Ok(State::new(configuration, record.layers))
    }

    fn finish(&self, mut state: State, names: &[ImageName]) -> Result<ImageRecord> {
        let architecture = self.plan.needed.last().map_or(self.target, |last| self.architecture(*last));
        let store = self.builder.images().of_architecture(architecture);
        state.configuration.config.labels.extend(self.options.labels.clone());
        if state.layers.is_empty() {
            // Stores and runtimes want one.
            let own = store.scratch()?;
            let empty = own.path().join("empty");
            std::fs::create_dir(&empty).map_err(Error::io("make", &empty))?;
            let write = |out: &mut dyn std::io::Write| out.write_all(&[0; 1024]);
            state.layers.push(store.commit_layer(&empty, write)?);
        }
        let document = state.configuration.document(&state.layers)?;
        let id = Digest::of(&document);
        let same = |name: &ImageName| store.resolve(&name.to_string()).filter(|record| record.id == id);
        if let Some(record) = names.iter().map(same).collect::<Option<Vec<_>>>().and_then(|mut records| records.pop()) {
            return Ok(record);
        }
        Ok(store.commit_image(&document, &state.layers, names)?)
    }
}

/// Whether an instruction shows as a step: those that may take their time.
fn is_step(instruction: &Instruction) -> bool {
    matches!(instruction.kind, Kind::Run(_) | Kind::Copy(_) | Kind::Workdir(_))
}
