//! A model of machines and their agents. Its processes are the truth against which operations are judged.

use crate::api::{Api, NAMESPACE, core, time};
use crate::apps::{App, Data, Fault, Kind};
use skiff_compose_proto::kept_files::WRITES_DATA;
use skiff_failover::listening::LISTENING;
use skiff_failover::pod_moves::AWAITS_MACHINE;
use skiff_json::{Value, json};
use skiff_types::meta::format_time;
use skiff_view::{Key, Pod};
use std::collections::{BTreeMap, BTreeSet};

/// A planted fault of the agents, which shows that the simulation notices harm.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Flaw {
    HidesPorts,
    HidesFailedPulls,
    DropsWaitingPods,
    HidesDataFiles,
}

#[derive(Default)]
pub struct Machine {
    pub boots: u32,
    /// While it is down, the second in which it returns.
    pub down_until: Option<i64>,
    /// The second in which its package manager finishes.
    pub busy_until: i64,
    pub binary: String,
    images: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum State {
    Blocked,
    Starting,
    Serving,
    Stopping,
    AwaitsMachine,
    Finished,
}

pub struct Process {
    pub app: String,
    pub node: String,
    pub state: State,
    since: i64,
}

#[derive(Default)]
pub struct Machines {
    pub by_name: BTreeMap<String, Machine>,
    /// By the pod's UID.
    pub processes: BTreeMap<String, Process>,
    pub flaw: Option<Flaw>,
    /// Until then, every image can be pulled and every process starts at once.
    pub is_set_up: bool,
}

impl Machines {
    pub fn add(&mut self, api: &mut Api, name: &str, cpus: u64) {
        let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
        let allocatable = json!({"cpu": cpus.to_string(), "memory": "8Gi", "pods": "110"});

        api.create("v1", "Node", json!({"metadata": metadata, "status": {"allocatable": allocatable}}));
        self.by_name.insert(name.into(), Machine::default());
        self.report_node(api, name);
    }

    pub fn boot_id(&self, name: &str) -> String {
        format!("{name}-{}", self.by_name[name].boots)
    }

    fn report_node(&self, api: &mut Api, name: &str) {
        let machine = &self.by_name[name];
        let status = json!({
            "conditions": [condition("Ready", machine.down_until.is_none(), 0)],
            "images": [{"names": machine.images}],
            "nodeInfo": {"bootID": self.boot_id(name)},
        });
        api.patch(&core("nodes"), &Key::new("", name), &json!({"status": status}));
    }

    pub fn shut_down(&mut self, api: &mut Api, name: &str, until: i64) {
        api.trace(format_args!("{name} goes down"));
        self.by_name.get_mut(name).unwrap().down_until = Some(until);
        self.report_node(api, name);
    }

    pub fn tick(&mut self, api: &mut Api, apps: &[App]) {
        for name in self.by_name.keys().cloned().collect::<Vec<_>>() {
            let machine = self.by_name.get_mut(&name).unwrap();
            if machine.down_until.take_if(|until| *until <= api.second).is_some() {
                machine.boots += 1;
                self.report_node(api, &name);
            }
        }

        for pod in api.view.pods.clone().values().filter(|pod| !pod.is_finished()) {
            let app = apps.iter().find(|app| app.name == pod.spec.containers[0].image).unwrap();
            match pod.node.as_deref() {
                Some(node) if pod.labels.is_empty() => self.run_puller(api, pod, app, node),
                Some(node) => self.run(api, pod, app, node),
                None => {}
            }
        }
    }

    fn pull(&mut self, api: &mut Api, app: &App, node: &str) -> bool {
        let images = &mut self.by_name.get_mut(node).unwrap().images;
        if (app.fault != Fault::LostImage || !self.is_set_up) && images.insert(app.name.clone()) {
            self.report_node(api, node);
        }
        self.by_name[node].images.contains(&app.name)
    }

    fn run_puller(&mut self, api: &mut Api, pod: &Pod, app: &App, node: &str) {
        if pod.is_deleting() {
            return api.remove(&core("pods"), &pod.identity.key);
        }

        let is_done = self.pull(api, app, node) || self.flaw == Some(Flaw::HidesFailedPulls);
        let status = if is_done { json!({"phase": "Failed"}) } else { blocked() };
        api.patch(&core("pods"), &pod.identity.key, &json!({"status": status}));
    }

    fn run(&mut self, api: &mut Api, pod: &Pod, app: &App, node: &str) {
        let key = &pod.identity.key;
        let uid = &pod.identity.uid;
        let state = self.processes.get(uid).map(|process| process.state);
        let age = self.processes.get(uid).map_or(0, |process| api.second - process.since);
        let is_down = self.by_name[node].down_until.is_some();

        let has_stopped = state == Some(State::Stopping) && age >= app.stop_seconds;
        if has_stopped || is_down && self.flaw == Some(Flaw::DropsWaitingPods) {
            self.processes.remove(uid);
            return api.remove(&core("pods"), key);
        }

        let next = match state {
            _ if pod.is_deleting() => State::Stopping,
            _ if is_down => State::AwaitsMachine,
            // It inherits the files of a pod that has ended.
            None if app.data == Data::Files && pod.spare_for.is_none() && self.has_process(app) => return,
            None | Some(State::Blocked | State::AwaitsMachine) => {
                let secret = api.view.secrets.get(&Key::new(NAMESPACE, &app.name));
                let can_start = secret.is_some_and(|secret| secret.keys.contains("k")) && self.pull(api, app, node);
                match (can_start, self.is_set_up) {
                    (false, _) => State::Blocked,
                    (true, true) => State::Starting,
                    (true, false) => State::Serving,
                }
            }
            Some(State::Starting) if age >= app.start_seconds => State::Serving,
            Some(State::Serving) if matches!(app.kind, Kind::Job(seconds) if age >= seconds) => State::Finished,
            Some(state) => state,
        };
        if state == Some(next) {
            return;
        }

        api.trace(format_args!("{key} on {node}: {next:?}"));
        let process = Process { app: app.name.clone(), node: node.into(), state: next, since: api.second };
        self.processes.insert(uid.clone(), process);
        api.patch(&core("pods"), key, &json!({"status": self.status(app, next, api.second)}));
    }

    fn has_process(&self, app: &App) -> bool {
        self.processes.values().any(|process| process.app == app.name)
    }

    fn status(&self, app: &App, state: State, second: i64) -> Value {
        let listens = state == State::Serving;
        let mut ready = condition("Ready", listens || state == State::Starting && !app.has_probe, second);
        match state {
            State::Blocked => return blocked(),
            State::Finished => return json!({"phase": "Succeeded", "conditions": []}),
            State::Stopping => return json!({}),
            State::AwaitsMachine => ready["reason"] = AWAITS_MACHINE.into(),
            State::Starting | State::Serving => {}
        }

        let mut conditions = vec![ready];
        if !app.has_probe && self.flaw != Some(Flaw::HidesPorts) {
            let mut listening = condition(LISTENING, listens, second);
            listening["message"] = if listens { "8080/TCP" } else { "" }.into();
            conditions.push(listening);
        }
        if matches!(app.data, Data::Caches | Data::Files) {
            let writes_data = app.data == Data::Files && self.flaw != Some(Flaw::HidesDataFiles);
            conditions.push(condition(WRITES_DATA, writes_data, second));
        }
        json!({"phase": "Running", "conditions": conditions, "containerStatuses": []})
    }
}

fn condition(kind: &str, holds: bool, second: i64) -> Value {
    json!({"type": kind, "status": if holds { "True" } else { "False" }, "lastTransitionTime": format_time(time(second))})
}

fn blocked() -> Value {
    let waiting = json!({"reason": "Error", "message": "an image or a Secret is missing"});
    json!({"containerStatuses": [{"name": "c", "state": {"waiting": waiting}}]})
}
