//! One node of a DaemonSet: the pods that are there for it, and which of them stay.

use super::Fleet;
use super::fit::Place;
use crate::action::{Context, Plan};
use crate::parent::delete;
use crate::{backoff, pods};
use skiff_api::bug;
use skiff_view::Pod;
use std::sync::Arc;

/// See the module.
pub struct Post<'a> {
    pub node: &'a str,
    pub place: Place,
    /// All of them, the oldest first.
    pub pods: Vec<Arc<Pod>>,
    /// The oldest that runs, of the wanted template and of another.
    pub new: Option<Arc<Pod>>,
    pub old: Option<Arc<Pod>>,
}

impl<'a> Post<'a> {
    pub fn new(node: &'a str, place: Place, mut pods: Vec<Arc<Pod>>, hash: &str) -> Post<'a> {
        pods.sort_by_key(|pod| (pod.created, pod.identity.key.name.clone()));
        let mut running = pods.iter().filter(|pod| pods::is_active(pod));
        let is_new = |pod: &&Arc<Pod>| pod.labels.get(super::HASH).is_some_and(|of| of == hash);
        let (new, old) = (running.clone().find(is_new).cloned(), running.find(|pod| !is_new(pod)).cloned());
        Post { node, place, pods, new, old }
    }
}

impl Fleet<'_> {
    /// Brings a node's pods to what they should be, but for the template. True: one was made.
    pub fn keep(&self, c: &Context<'_>, post: &Post<'_>, plan: &mut Plan) -> bool {
        if post.place == Place::Refused {
            post.pods.iter().filter(|pod| !pod.is_deleting()).for_each(|pod| self.parent.delete(pod, plan));
            return false;
        }
        self.thin_out(c, post, plan);
        let ended: Vec<_> = post.pods.iter().filter(|pod| pod.is_finished() && !pod.is_deleting()).collect();
        let Some(last) = ended.last() else {
            // A predecessor that is still ending may hold the node's ports and files.
            let is_empty = post.pods.is_empty() || bug!("daemons_overlap") && post.new.is_none() && post.old.is_none();
            let makes = is_empty && post.place == Place::Wanted;
            if makes {
                self.create(post.node, 0, plan);
            }
            return makes;
        };
        if let Some(next) = backoff::waits_until(last, c.now) {
            plan.again(next);
            return false;
        }
        for pod in &ended {
            plan.push(delete(pod));
            let (word, reason) = match &*pod.phase {
                "Succeeded" => ("succeeded", "SucceededDaemonPod"),
                _ => ("failed", "FailedDaemonPod"),
            };
            let message =
                format!("Found {word} daemon pod {} on node {}, will try to delete it", pod.identity.key, post.node);
            plan.push(self.parent.warning(reason, message));
        }
        let makes = post.place == Place::Wanted && ended.len() == post.pods.len();
        if makes {
            self.create(post.node, backoff::failures(last, c.now), plan);
        }
        makes
    }

    /// Of several that run, those too many go: one stays, or, where a new one may come before the old one goes, one of each.
    fn thin_out(&self, c: &Context<'_>, post: &Post<'_>, plan: &mut Plan) {
        let (surge, _) = self.bounds();
        let stays = |pod: &Arc<Pod>| {
            let is = |other: &Option<Arc<Pod>>| other.as_ref().is_some_and(|o| Arc::ptr_eq(o, pod));
            match (&post.new, &post.old) {
                (Some(new), Some(old)) if surge > 0 => {
                    let is_relieved = !old.is_ready() || self.is_available(c, new);
                    is(&post.new) || is(&post.old) && !is_relieved
                }
                (Some(new), Some(old)) => {
                    let first = if (new.created, &new.identity.key.name) < (old.created, &old.identity.key.name) {
                        new
                    } else {
                        old
                    };
                    Arc::ptr_eq(first, pod)
                }
                _ => is(&post.new) || is(&post.old),
            }
        };
        let running = post.pods.iter().filter(|pod| pods::is_active(pod));
        running.filter(|pod| !stays(pod)).for_each(|pod| self.parent.delete(pod, plan));
    }

    /// Ready for long enough.
    pub fn is_available(&self, c: &Context<'_>, pod: &Pod) -> bool {
        pods::availability(c, pod, self.spec.min_ready_seconds.unwrap_or(0)).is_ok()
    }
}
