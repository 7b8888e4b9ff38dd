//! One leader's scheduler, and its controllers that take part in a move.

use crate::api::{Api, core};
use jiff::Timestamp;
use skiff_json::json;
use skiff_objects::usage::ClusterUsage;
use skiff_reconcile::{CONTROLLERS, Context, Controller, Liveness, Settings};
use skiff_scheduler::{Decision, Scheduler};
use skiff_view::Key;
use std::collections::BTreeMap;
use std::time::Duration;

const NAMES: [&str; 4] = ["replicaset", "statefulset", "moves", "disruption"];

pub struct Control {
    scheduler: Scheduler,
    /// When each controller's keys are planned next.
    queues: Vec<(&'static dyn Controller, BTreeMap<Key, Timestamp>)>,
    settings: Settings,
}

impl Control {
    pub fn new(api: &Api) -> Control {
        let mut scheduler = Scheduler::default();
        scheduler.reset(&api.view);

        let queues = NAMES.map(|name| {
            let controller = *CONTROLLERS.iter().find(|controller| controller.name() == name).unwrap();
            (controller, controller.all(&api.view).into_iter().map(|key| (key, api.now())).collect())
        });
        let settings = Settings {
            ca: String::new(),
            eviction_grace_ms: 500,
            stateful_failover: Default::default(),
            pod_ranges: Vec::new(),
            balancer_pool: Vec::new(),
            virtual_ip: None,
            event_ttl_seconds: 3600,
        };
        Control { scheduler, queues: queues.into(), settings }
    }

    fn follow(&mut self, api: &mut Api) {
        let changes = std::mem::take(&mut api.changes);
        self.scheduler.update(&api.view, &changes);

        for (controller, queue) in &mut self.queues {
            for change in changes.iter().filter(|change| controller.reads().matches(&change.resource)) {
                queue.extend(controller.keys(&api.view, change).into_iter().map(|key| (key, api.now())));
            }
        }
    }

    pub fn reconcile(&mut self, api: &mut Api) {
        self.follow(api);
        let now = api.now();

        for (controller, queue) in &mut self.queues {
            for (key, _) in queue.extract_if(.., |_, due| *due <= now).collect::<Vec<_>>() {
                let context = Context {
                    view: &api.view,
                    now,
                    settings: &self.settings,
                    liveness: &Liveness::default(),
                    usage: &ClusterUsage::default(),
                    reached: &|_: &str| true,
                };
                let plan = controller.plan(&context, &key);

                queue.extend(plan.again_at.map(|due| (key, due)));
                plan.actions.into_iter().for_each(|action| api.execute(action));
            }
        }
    }

    pub fn schedule(&mut self, api: &mut Api) {
        self.follow(api);

        for decision in self.scheduler.place(Duration::from_secs(api.second.unsigned_abs()), usize::MAX, &mut || 0) {
            let (pod, patch) = match decision {
                Decision::Bind { pod, node, .. } => (pod, json!({"spec": {"nodeName": node}, "status": null})),
                Decision::Unschedulable { pod, message, .. } => {
                    let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message});
                    (pod, json!({"status": {"conditions": [condition]}}))
                }
                other => panic!("all pods have one priority: {other:?}"),
            };
            api.patch(&core("pods"), &pod, &patch);
        }
    }
}
