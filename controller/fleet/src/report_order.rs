//! Decides which of an agent's reports may be applied concurrently.

use skiff_proto::fleet::from_agent::Message;
use std::collections::BTreeMap;

/// Sequences of reports that are independent of each other.
type Stage = Vec<Vec<Message>>;

/// Splits reports into stages, which must be applied in order. One pod's reports keep their order, and a report about
/// the node or a volume neither overtakes any other nor is overtaken.
pub fn stages(reports: Vec<Message>) -> Vec<Stage> {
    let mut stages = Vec::new();
    let mut by_pod = BTreeMap::<String, Vec<Message>>::new();
    for report in reports {
        let uid = match &report {
            Message::PodStatus(status) => &status.uid,
            Message::PodGone(gone) => &gone.uid,
            Message::Token(request) => &request.pod_uid,
            Message::Event(_) => "",
            Message::Register(_) | Message::NodeStatus(_) | Message::VolumeGone(_) => {
                let pod_stage = std::mem::take(&mut by_pod).into_values().collect();
                stages.extend([pod_stage, vec![vec![report]]]);
                continue;
            }
        };
        by_pod.entry(uid.to_owned()).or_default().push(report);
    }

    stages.push(by_pod.into_values().collect());
    stages
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_proto::fleet as pb;

    #[test]
    fn only_reports_of_different_pods_are_concurrent() {
        let status = |uid: &str| Message::PodStatus(pb::PodStatus { uid: uid.into(), ..Default::default() });
        let gone = |uid: &str| Message::PodGone(pb::PodGone { uid: uid.into(), ..Default::default() });
        let node = || Message::NodeStatus(pb::NodeStatus::default());

        assert_eq!(
            stages(vec![status("a"), status("b"), gone("a"), node(), gone("b")]),
            [vec![vec![status("a"), gone("a")], vec![status("b")]], vec![vec![node()]], vec![vec![gone("b")]]]
        );
    }
}
