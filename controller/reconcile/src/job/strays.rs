//! Removes the tracking finalizer from pods whose Job was deleted or has released them. Nothing else would remove it.

use super::count::release;
use super::{JOBS, TRACKING};
use crate::action::{Context, Plan};
use crate::{Controller, Reads};
use skiff_types::bug;
use skiff_view::{Change, Identity, Key, View};

pub(crate) struct Strays;

impl Controller for Strays {
    fn name(&self) -> &'static str {
        "jobstrays"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("batch", "jobs"), ("", "pods")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        match (&change.before, &change.after) {
            (Some(job), None) if change.resource.plural == JOBS.plural => {
                view.pods_of(&job.uid).map(|(key, _)| key.clone()).collect()
            }
            (_, Some(pod)) if change.resource.plural == "pods" && is_stray(view, pod) => vec![change.key.clone()],
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.pods.iter().filter(|(_, pod)| is_stray(view, &pod.identity)).map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let stray =
            context.view.pods.get(key).filter(|pod| is_stray(context.view, &pod.identity) && !bug!("strays_stay_held"));
        Plan { actions: stray.and_then(|pod| release(pod)).into_iter().collect(), again_at: None }
    }
}

fn is_stray(view: &View, pod: &Identity) -> bool {
    let has_job = |uid: &str| view.identity(uid).is_some();
    pod.finalizers.iter().any(|finalizer| finalizer == TRACKING)
        && !pod.controller().is_some_and(|job| has_job(&job.uid))
}
