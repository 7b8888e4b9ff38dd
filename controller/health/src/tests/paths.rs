//! Who is blamed for broken paths, with which advice, and who gets no new pods.

use super::{World, conditions};
use skiff_failover::cut_off::PODS_UNREACHABLE;
use skiff_health::placement::Placement;
use skiff_health::{Kind, Report};
use skiff_json::json;
use std::net::IpAddr;

impl World {
    /// Replaces the nodes. Each is `NAME[+WORD...][>UNREACHABLE,...]`, and the word `nat` has an address of its own.
    fn lay_out(&mut self, layout: &str) {
        for name in std::mem::take(&mut self.seen.nodes).keys() {
            self.apply("nodes", "", name, None);
        }

        for (number, text) in (1..).zip(layout.split(' ')) {
            let (node, unreachable) = text.split_once('>').unwrap_or((text, ""));
            let name = node.split('+').next().unwrap();
            let has = |word: &str| node.split('+').any(|other| other == word);
            let address = |last: u8| IpAddr::from([192, 0, 2, last]);

            let marked = if has("marked") { "True" } else { "False" };
            let taints = if has("tainted") { json!([{"key": "k", "effect": "NoSchedule"}]) } else { json!([]) };
            let unavailable = if has("unavailable") { "True" } else { "False" };
            let all = [("Ready", "True"), (PODS_UNREACHABLE, marked), ("NetworkUnavailable", unavailable)];
            let status = json!({"conditions": conditions(&all)});
            let created = format!("2026-01-01T00:00:{number:02}Z");
            let metadata = json!({"creationTimestamp": created});
            self.node(name, json!({"metadata": metadata, "spec": {"taints": taints}, "status": status}));

            self.report(name, |health| {
                health.unreachable = unreachable.split_terminator(',').map(Into::into).collect();
                health.placement = Some(Placement {
                    uses_wireguard: has("wg"),
                    overlay_port: Some(if has("wg") { 51830 } else { 4789 }),
                    has_external_ip: has("external"),
                    seen_as: has("nat").then(|| address(number)),
                    servers_seen_as: has("dials").then(|| address(99)),
                    ..Placement::default()
                });
            });
        }
    }
}

fn marked(report: &Report) -> String {
    report.cut_off.keys().cloned().collect::<Vec<_>>().join(" ")
}

#[test]
fn the_right_node_is_blamed_and_only_a_confirmed_minority_is_marked() {
    let wireguard = "--overlay wireguard";
    for (layout, blamed, advice, expected_marks) in [
        ("s1 a1", "", "", ""),
        // Two nodes.
        ("s1>a1 a1+nat>s1", "a1", wireguard, "a1"),
        ("a1>s1 s1>a1", "a1", "UDP port 4789", "a1"),
        ("a2>a1 a1>a2", "a1", "UDP port 4789", "a1"),
        ("a1+nat>a2 a2>a1", "a1", wireguard, "a1"),
        ("s1>a1 a1+dials>s1", "a1", wireguard, "a1"),
        ("s1+wg>a1 a1+wg+nat>s1", "a1", "UDP port 51830", "a1"),
        ("s1+wg>a1 a1+wg+nat+dials>s1", "a1", "--node-external-ip", "a1"),
        ("s1+wg+external>a1 a1+wg+nat+dials>s1", "a1", "UDP port 51830", "a1"),
        ("s1+wg>a1 a1>s1", "a1", "same --overlay", "a1"),
        // More nodes.
        ("s1>a1,a2 a1>s1 a2>s1", "s1", "UDP port 4789", "s1"),
        ("s1>a1,a2 s2>a1,a2 a1+nat>s1,s2 a2+nat>s1,s2", "a1 a2", wireguard, "a1 a2"),
        ("s1>a1,a2 a1+nat>s1 a2+nat>s1", "a1 a2", wireguard, ""),
        // One path, or one side's word.
        ("s1 a1>a2 a2>a1", "a2", "UDP port 4789", ""),
        ("s1 a1>s1", "a1", "UDP port 4789", ""),
        ("s1>a1 a1", "a1", "UDP port 4789", ""),
        ("s1 s2 a1>s1,s2,a2,a1,gone a2", "a1", "UDP port 4789", ""),
        ("s1>a1 s2>a1 a1", "a1", "UDP port 4789", ""),
        // The node's own finding, unless a cause is known.
        ("s1 s2 a1+unavailable", "a1", "skiff doctor", ""),
        ("s1>a1 s2>a1 a1+nat+unavailable>s1,s2", "a1", wireguard, "a1"),
        // Most of the cluster, or the only node that takes pods.
        ("s1>a1,a2 a1>s1,a2 a2>s1,a1", "a1 a2", "UDP port 4789", ""),
        ("s1>a1,a2 a1+nat+marked>s1,a2 a2+nat>s1,a1", "a1 a2", wireguard, "a1"),
        ("s1>a1,a2 a1+marked>s1,a2 a2+marked>s1,a1", "a1 a2", "UDP port 4789", ""),
        ("s1+tainted>a1 a1+nat>s1", "a1", wireguard, ""),
        ("a1+marked", "", "", ""),
    ] {
        let mut world = World::healthy();
        world.lay_out(layout);
        world.wait(60);

        let report = world.evaluate();
        let problems: Vec<_> = report.problems.iter().filter(|problem| problem.kind == Kind::NodeUnreachable).collect();
        let mut subjects: Vec<_> = problems.iter().map(|problem| problem.subject.name.as_str()).collect();
        subjects.sort_unstable();

        assert_eq!((subjects.join(" "), marked(&report)), (blamed.into(), expected_marks.into()), "{layout}");
        assert!(problems.iter().all(|problem| problem.next_step.contains(advice)), "{layout}: {problems:#?}");
    }
}

#[test]
fn a_mark_follows_only_a_lasting_verdict() {
    // One letter for each round of five seconds: whether the path is broken, and whether the node is then marked.
    for (rounds, expected) in [
        ("xx.xx.xx.", "........."),
        ("xxxx", "..mm"),
        ("xxx....x....x", "..mmmmmmmmmmm"),
        ("xxx.....xxx", "..mmmmm...m"),
    ] {
        let mut world = World::healthy();
        let mut marks = String::new();

        for round in rounds.chars() {
            let node = if marks.ends_with('m') { "a1+marked" } else { "a1" };
            world.lay_out(&if round == 'x' { format!("s1>a1 {node}>s1") } else { format!("s1 {node}") });
            marks.push(if marked(&world.evaluate()) == "a1" { 'm' } else { '.' });
            world.seen.now += jiff::SignedDuration::from_secs(5);
        }
        assert_eq!(marks, expected, "{rounds}");
    }
}
