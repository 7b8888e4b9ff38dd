//! Which problems maintenance excuses.

use super::{World, check};
use crate::observations::Node;
use std::time::Duration;

fn reboot(world: &mut World, name: &str) {
    world.power_off(&[name]);
    world.seen.planned.machines.insert(name.into());
}

#[test]
fn only_what_the_plan_has_announced_is_a_notice() {
    check(|world| reboot(world, "s3"), &["Notice MachineLost Machine s3", "Notice QuorumAtRisk Cluster <- Machine s3"]);

    for (workload, severity) in [("shop/Deployment/web", "Notice"), ("shop/Deployment/other", "Warning")] {
        check(
            |world| {
                reboot(world, "a1");
                world.seen.planned.workloads.insert(workload.into());
            },
            &[
                "Notice MachineLost Machine a1",
                &format!("{severity} WorkloadDegraded Deployment shop/web <- Machine a1"),
                &format!("{severity} SiteDegraded Site shop/shop.example <- Machine a1"),
            ],
        );
    }
}

#[test]
fn the_paths_to_a_node_that_has_announced_its_stop_are_not_broken() {
    let shut_down = |world: &mut World| {
        world.seen.nodes.insert("s3".into(), Node { stopped_for: Duration::from_secs(20), ..Node::default() });
        for name in ["s1", "s2"] {
            world.report(name, |health| health.unreachable = vec!["s3".into()]);
        }
    };
    check(shut_down, &["Unknown NotObserved Machine s3"]);
}
