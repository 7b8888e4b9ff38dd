//! The agent's outgoing queue: the latest status of each pod, removals of pods and volumes, and one-off messages in
//! order.
//!
//! Statuses and removals are level-triggered. They are retained until the control plane shows that the object is gone,
//! and are resent in each new session. One-off messages are held in a bounded queue.

use skiff_pods::DesiredState;
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of queued one-off messages; the oldest are dropped.
const QUEUE_MAX: usize = 1000;

#[derive(Default)]
pub struct Outbox {
    /// By pod UID.
    statuses: BTreeMap<String, pb::PodStatus>,
    /// Pods whose status has not been sent in this session.
    unsent: BTreeSet<String>,
    /// Pods whose status the control plane overwrote while the node was unreachable.
    overwritten: BTreeSet<String>,
    gone: BTreeMap<String, pb::PodGone>,
    volumes_gone: BTreeMap<String, pb::VolumeGone>,
    /// Removals that were sent in this session.
    sent_gone: BTreeSet<String>,
    queued: VecDeque<Message>,
}

impl Outbox {
    /// A status of the node replaces the queued one, which would undo a newer registration for a moment.
    pub fn push(&mut self, message: Message) {
        if matches!(message, Message::NodeStatus(_)) {
            self.queued.retain(|queued| !matches!(queued, Message::NodeStatus(_)));
        }
        if self.queued.len() >= QUEUE_MAX {
            self.queued.pop_front();
        }
        self.queued.push_back(message);
    }

    pub fn set_status(&mut self, status: pb::PodStatus) {
        self.unsent.insert(status.uid.clone());
        self.statuses.insert(status.uid.clone(), status);
    }

    pub fn pod_is_gone(&mut self, pod: pb::PodGone) {
        self.gone.insert(pod.uid.clone(), pod);
    }

    pub fn volume_is_gone(&mut self, volume: pb::VolumeGone) {
        self.volumes_gone.insert(volume.uid.clone(), volume);
    }

    /// Starts a new session, in which all statuses and removals must be resent.
    pub fn start_session(&mut self) {
        self.unsent = self.statuses.keys().cloned().collect();
        self.sent_gone.clear();
    }

    /// Applies a control plane update. Drops entries for deleted objects, and marks overwritten pod statuses for
    /// [`Outbox::resend_overwritten`].
    pub fn observe(&mut self, desired: &DesiredState, objects: &[pb::Object]) {
        let pods: BTreeSet<_> = desired.pods.values().filter_map(|pod| pod.metadata.uid.as_deref()).collect();
        self.statuses.retain(|uid, _| pods.contains(uid.as_str()));
        self.gone.retain(|uid, _| pods.contains(uid.as_str()));

        let removals: BTreeSet<_> =
            desired.removals.values().filter_map(|volume| volume.metadata.uid.as_deref()).collect();
        self.volumes_gone.retain(|uid, _| removals.contains(uid.as_str()));
        self.sent_gone.retain(|uid| self.gone.contains_key(uid) || self.volumes_gone.contains_key(uid));

        for object in objects.iter().filter(|object| object.resource == "pods") {
            let pod = desired.pods.get(&(object.namespace.clone(), object.name.clone()));
            let mut conditions = pod.iter().filter_map(|pod| pod.status.as_ref()?.conditions.as_ref()).flatten();
            if conditions.any(|condition| condition.reason.as_deref() == Some("NodeLost")) {
                self.overwritten.insert(object.uid.clone());
            }
        }
    }

    /// Whether the control plane overwrote the status of any pod.
    pub fn has_overwritten(&self) -> bool {
        !self.overwritten.is_empty()
    }

    /// Queues the overwritten statuses for resending.
    pub fn resend_overwritten(&mut self) {
        self.unsent.append(&mut self.overwritten);
    }

    /// Takes all messages that have not been sent in this session.
    pub fn take(&mut self) -> Vec<Message> {
        let mut messages: Vec<Message> = std::mem::take(&mut self.queued).into();
        let unsent = std::mem::take(&mut self.unsent);
        messages.extend(unsent.iter().filter_map(|uid| self.statuses.get(uid).cloned()).map(Message::PodStatus));

        let pods = self.gone.iter().map(|(uid, pod)| (uid, Message::PodGone(pod.clone())));
        let volumes = self.volumes_gone.iter().map(|(uid, volume)| (uid, Message::VolumeGone(volume.clone())));
        for (uid, message) in pods.chain(volumes) {
            let is_unsent = self.sent_gone.insert(uid.clone());
            if is_unsent {
                messages.push(message);
            }
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use std::sync::Arc;

    fn sent(outbox: &mut Outbox) -> String {
        let describe = |message: Message| match message {
            Message::PodStatus(pod) => format!("{} {}", pod.uid, String::from_utf8_lossy(&pod.status_json)),
            Message::PodGone(pod) => format!("{} gone", pod.uid),
            Message::VolumeGone(volume) => format!("{} gone", volume.uid),
            Message::Event(event) => event.reason,
            other => panic!("{other:?}"),
        };
        outbox.take().into_iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    fn status(uid: &str, status: &'static str) -> pb::PodStatus {
        pb::PodStatus { uid: uid.into(), status_json: status.into(), ..Default::default() }
    }

    fn queued(reason: String) -> Message {
        Message::Event(pb::Event { reason, ..Default::default() })
    }

    /// Builds a desired state from pod UIDs, each with a condition reason.
    fn desired_with(pods: &[(&str, &str)]) -> DesiredState {
        let mut desired = DesiredState::default();
        for (uid, reason) in pods {
            let conditions = json!([{"type": "Ready", "status": "False", "reason": reason}]);
            let pod = json!({"metadata": {"uid": uid}, "status": {"conditions": conditions}});
            let pod = skiff_json::from_value(pod).expect("a pod");
            desired.pods.insert(("a".into(), (*uid).into()), Arc::new(pod));
        }
        desired
    }

    #[test]
    fn sends_statuses_once_per_session() {
        let mut outbox = Outbox::default();
        outbox.set_status(status("p", "1"));
        outbox.set_status(status("p", "2"));
        outbox.pod_is_gone(pb::PodGone { uid: "q".into(), ..Default::default() });
        outbox.volume_is_gone(pb::VolumeGone { uid: "v".into(), ..Default::default() });
        outbox.push(queued("Pulled".into()));

        assert_eq!(sent(&mut outbox), "Pulled, p 2, q gone, v gone");
        assert_eq!(sent(&mut outbox), "");

        outbox.start_session();
        assert_eq!(sent(&mut outbox), "p 2, q gone, v gone", "each update is sent once");
    }

    #[test]
    fn retains_entries_for_known_pods_only() {
        let check = |pods: &[(&str, &str)], changed: &[&str], expected: &str| {
            let mut outbox = Outbox::default();
            outbox.set_status(status("p", "1"));
            outbox.pod_is_gone(pb::PodGone { uid: "q".into(), ..Default::default() });
            sent(&mut outbox);
            let object = |uid: &&str| {
                let resource = "pods".into();
                let namespace = "a".into();
                let name = (*uid).into();
                pb::Object { resource, namespace, name, uid: (*uid).into(), ..Default::default() }
            };
            outbox.observe(&desired_with(pods), &changed.iter().map(object).collect::<Vec<_>>());

            assert_eq!(sent(&mut outbox), "", "nothing is resent before resend_overwritten: {pods:?} {changed:?}");
            outbox.resend_overwritten();
            let resent = sent(&mut outbox);
            outbox.start_session();
            assert_eq!(format!("{resent}; {}", sent(&mut outbox)), expected, "{pods:?} {changed:?}");
        };

        check(&[("p", ""), ("q", "")], &["p"], "; p 1, q gone");
        check(&[("p", "")], &["q"], "; p 1");
        check(&[], &[], "; ");

        // An overwritten status is resent even though it has not changed.
        check(&[("p", "NodeLost"), ("q", "")], &["p"], "p 1; p 1, q gone");
        check(&[("p", "NodeLost"), ("q", "")], &[], "; p 1, q gone");
    }

    #[test]
    fn drops_oldest_messages_first() {
        let mut outbox = Outbox::default();
        (0..QUEUE_MAX + 2).for_each(|n| outbox.push(queued(n.to_string())));
        let messages = sent(&mut outbox);

        assert!(messages.starts_with("2, 3, ") && messages.ends_with(&format!(", {}", QUEUE_MAX + 1)), "{messages}");
    }
}
