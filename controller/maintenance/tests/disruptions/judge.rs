//! Compares what happens to the applications with the sentences that the operator has read.

use crate::apps::{App, Data, Kind};
use crate::machines::{Machines, Process, State};
use std::collections::{BTreeMap, BTreeSet};

const INTERRUPTION: [&str; 4] = ["is interrupted", "stays down", "is stopped", "is lost"];
const FOR_GOOD: [&str; 3] = ["stays down", "is stopped", "is lost"];

#[derive(Default)]
pub struct Judge {
    pub announced: Vec<String>,
    /// The window prints no plan. It may interrupt any pod but a Job's, and discard scratch space.
    pub has_window: bool,
    /// Every operation had `--no-downtime`.
    pub forbids_outages: bool,
    /// The UIDs and nodes of each application's first processes.
    originals: BTreeMap<String, BTreeMap<String, String>>,
    /// The announced harms that did occur.
    pub harms: BTreeSet<&'static str>,
}

fn processes<'m>(machines: &'m Machines, app: &'m App) -> impl Iterator<Item = &'m Process> {
    machines.processes.values().filter(|process| process.app == app.name)
}

fn working(machines: &Machines, app: &App) -> usize {
    processes(machines, app).filter(|process| matches!(process.state, State::Serving | State::Finished)).count()
}

impl Judge {
    pub fn new(machines: &Machines) -> Judge {
        let mut judge = Judge::default();
        for (uid, process) in &machines.processes {
            judge.originals.entry(process.app.clone()).or_default().insert(uid.clone(), process.node.clone());
        }
        judge
    }

    fn require(&mut self, app: &App, harm: &'static str, phrases: &[&str]) -> Result<(), String> {
        let subject = format!("the pod d/{}", app.name);
        let mut sentences = self.announced.iter().filter(|line| line.trim_start().starts_with(&subject));
        if !sentences.any(|sentence| phrases.iter().any(|phrase| sentence.contains(phrase))) {
            return Err(format!("no plan named this {harm}: {app:?}"));
        }

        self.harms.insert(harm);
        Ok(())
    }

    pub fn watch(&mut self, machines: &Machines, app: &App) -> Result<(), String> {
        let Some(originals) = self.originals.get(&app.name).cloned() else { return Ok(()) };
        let is_job = matches!(app.kind, Kind::Job(_));

        let running =
            processes(machines, app).filter(|process| !matches!(process.state, State::Blocked | State::Finished));
        if running.count() > app.replicas && !app.may_run_twice() {
            return Err(format!("it runs twice: {app:?}"));
        }
        if working(machines, app) == 0 && self.forbids_outages && !is_job {
            return Err(format!("it is down despite --no-downtime: {app:?}"));
        }

        if working(machines, app) < originals.len() && (is_job || !self.has_window) {
            self.require(app, "interruption", &INTERRUPTION)?;
        }
        if app.data == Data::Scratch
            && !self.has_window
            && originals.keys().any(|uid| !machines.processes.contains_key(uid))
        {
            self.require(app, "loss of scratch space", &["emptyDir"])?;
        }
        if app.data == Data::HostPath
            && processes(machines, app).any(|process| !originals.values().any(|home| *home == process.node))
        {
            self.require(app, "start without its hostPath", &["hostPath behind"])?;
        }
        Ok(())
    }

    pub fn at_rest(&mut self, machines: &Machines, app: &App) -> Result<(), String> {
        if working(machines, app) < self.originals.get(&app.name).map_or(0, BTreeMap::len) {
            self.require(app, "lasting outage", &FOR_GOOD)?;
        }
        Ok(())
    }
}
