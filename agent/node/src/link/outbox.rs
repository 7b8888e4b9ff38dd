//! What this node has to tell: the newest status of each pod, what is gone, and news in their order.
//!
//! A status and an end are levels. They stay until the control plane's own news show that the pod is no more, and are told again to each new server; of news nobody
//! keeps more than some.

use skiff_pods::Desired;
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Of news that no server takes, the oldest go.
const NEWS_MAX: usize = 1000;

#[derive(Default)]
pub struct Outbox {
    /// By the pods' uids.
    statuses: BTreeMap<String, pb::PodStatus>,
    /// Whose status the server of this session has not been told.
    untold: BTreeSet<String>,
    /// Of whom the control plane says another thing, for a node that it did not hear.
    spoken_for: BTreeSet<String>,
    gone: BTreeMap<String, pb::PodGone>,
    volumes_gone: BTreeMap<String, pb::VolumeGone>,
    /// Whose end the server of this session has been told.
    told_gone: BTreeSet<String>,
    news: VecDeque<Message>,
}

impl Outbox {
    pub fn add_news(&mut self, news: Message) {
        if self.news.len() >= NEWS_MAX {
            self.news.pop_front();
        }
        self.news.push_back(news);
    }

    pub fn set_status(&mut self, status: pb::PodStatus) {
        self.untold.insert(status.uid.clone());
        self.statuses.insert(status.uid.clone(), status);
    }

    pub fn pod_is_gone(&mut self, pod: pb::PodGone) {
        self.gone.insert(pod.uid.clone(), pod);
    }

    pub fn volume_is_gone(&mut self, volume: pb::VolumeGone) {
        self.volumes_gone.insert(volume.uid.clone(), volume);
    }

    /// A new session: its server knows nothing of what the last one was told.
    pub fn begin_anew(&mut self) {
        self.untold = self.statuses.keys().cloned().collect();
        self.told_gone.clear();
    }

    /// Takes in what the control plane says now. What it knows no more needs no word; and where it spoke for a node that was silent, the node's own word is to take
    /// that place: [`Outbox::speak_again`].
    pub fn heard(&mut self, desired: &Desired, news: &[pb::Object]) {
        let pods: BTreeSet<_> = desired.pods.values().filter_map(|pod| pod.metadata.uid.as_deref()).collect();
        self.statuses.retain(|uid, _| pods.contains(uid.as_str()));
        self.gone.retain(|uid, _| pods.contains(uid.as_str()));
        let removals: BTreeSet<_> = desired.removals.values().filter_map(|one| one.metadata.uid.as_deref()).collect();
        self.volumes_gone.retain(|uid, _| removals.contains(uid.as_str()));
        self.told_gone.retain(|uid| self.gone.contains_key(uid) || self.volumes_gone.contains_key(uid));
        for object in news.iter().filter(|object| object.resource == "pods") {
            let pod = desired.pods.get(&(object.namespace.clone(), object.name.clone()));
            let mut conditions = pod.iter().filter_map(|pod| pod.status.as_ref()?.conditions.as_ref()).flatten();
            if conditions.any(|condition| condition.reason.as_deref() == Some("NodeLost")) {
                self.spoken_for.insert(object.uid.clone());
            }
        }
    }

    /// Whether the control plane spoke for this node of a pod.
    pub fn is_spoken_for(&self) -> bool {
        !self.spoken_for.is_empty()
    }

    /// Tells again what the control plane said in the place of this node.
    pub fn speak_again(&mut self) {
        self.untold.append(&mut self.spoken_for);
    }

    /// All that this session's server has not been told.
    pub fn take(&mut self) -> Vec<Message> {
        let mut messages: Vec<Message> = std::mem::take(&mut self.news).into();
        let untold = std::mem::take(&mut self.untold);
        messages.extend(untold.iter().filter_map(|uid| self.statuses.get(uid).cloned()).map(Message::PodStatus));
        let pods = self.gone.iter().map(|(uid, pod)| (uid, Message::PodGone(pod.clone())));
        let volumes = self.volumes_gone.iter().map(|(uid, volume)| (uid, Message::VolumeGone(volume.clone())));
        let told = &mut self.told_gone;
        messages.extend(pods.chain(volumes).filter(|(uid, _)| told.insert((*uid).clone())).map(|(_, message)| message));
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::sync::Arc;

    fn told(outbox: &mut Outbox) -> String {
        let word = |message: Message| match message {
            Message::PodStatus(pod) => format!("{} {}", pod.uid, String::from_utf8_lossy(&pod.status_json)),
            Message::PodGone(pod) => format!("{} gone", pod.uid),
            Message::VolumeGone(volume) => format!("{} gone", volume.uid),
            Message::Event(event) => event.reason,
            other => panic!("{other:?}"),
        };
        outbox.take().into_iter().map(word).collect::<Vec<_>>().join(", ")
    }

    fn status(uid: &str, status: &'static str) -> pb::PodStatus {
        pb::PodStatus { uid: uid.into(), status_json: status.into(), ..Default::default() }
    }

    fn news(reason: String) -> Message {
        Message::Event(pb::Event { reason, ..Default::default() })
    }

    /// What the control plane wants here: pods by their uids, each with the reason of a condition.
    fn wanted(pods: &[(&str, &str)]) -> Desired {
        let mut desired = Desired::default();
        for (uid, reason) in pods {
            let conditions = json!([{"type": "Ready", "status": "False", "reason": reason}]);
            let pod = json!({"metadata": {"uid": uid}, "status": {"conditions": conditions}});
            let pod = serde_json::from_value(pod).expect("a pod");
            desired.pods.insert(("a".into(), (*uid).into()), Arc::new(pod));
        }
        desired
    }

    #[test]
    fn levels_are_told_once_a_session() {
        let mut outbox = Outbox::default();
        outbox.set_status(status("p", "1"));
        outbox.set_status(status("p", "2"));
        outbox.pod_is_gone(pb::PodGone { uid: "q".into(), ..Default::default() });
        outbox.volume_is_gone(pb::VolumeGone { uid: "v".into(), ..Default::default() });
        outbox.add_news(news("Pulled".into()));
        assert_eq!(told(&mut outbox), "Pulled, p 2, q gone, v gone");
        assert_eq!(told(&mut outbox), "");
        outbox.begin_anew();
        assert_eq!(told(&mut outbox), "p 2, q gone, v gone", "news are told once");
    }

    #[test]
    fn what_the_control_plane_knows_decides_what_is_kept() {
        let check = |pods: &[(&str, &str)], named: &[&str], expect: &str| {
            let mut outbox = Outbox::default();
            outbox.set_status(status("p", "1"));
            outbox.pod_is_gone(pb::PodGone { uid: "q".into(), ..Default::default() });
            told(&mut outbox);
            let object = |uid: &&str| {
                let (resource, namespace, name) = ("pods".into(), "a".into(), (*uid).into());
                pb::Object { resource, namespace, name, uid: (*uid).into(), ..Default::default() }
            };
            outbox.heard(&wanted(pods), &named.iter().map(object).collect::<Vec<_>>());
            assert_eq!(told(&mut outbox), "", "not before it is its turn: {pods:?} {named:?}");
            outbox.speak_again();
            let now = told(&mut outbox);
            outbox.begin_anew();
            assert_eq!(format!("{now}; {}", told(&mut outbox)), expect, "{pods:?} {named:?}");
        };
        check(&[("p", ""), ("q", "")], &["p"], "; p 1, q gone");
        check(&[("p", "")], &["q"], "; p 1");
        check(&[], &[], "; ");
        // It spoke for this node: the node's word takes that place, though it is as it was.
        check(&[("p", "NodeLost"), ("q", "")], &["p"], "p 1; p 1, q gone");
        check(&[("p", "NodeLost"), ("q", "")], &[], "; p 1, q gone");
    }

    #[test]
    fn the_oldest_news_go_first() {
        let mut outbox = Outbox::default();
        (0..NEWS_MAX + 2).for_each(|n| outbox.add_news(news(n.to_string())));
        let told = told(&mut outbox);
        assert!(told.starts_with("2, 3, ") && told.ends_with(&format!(", {}", NEWS_MAX + 1)), "{told}");
    }
}
