//! Tests that a deploy is a problem only once its command is gone.

use super::*;
use skiff_compose_proto::annotations::Unfinished;

const UNFINISHED: [&str; 1] = ["Warning DeployUnfinished Project shop/blog"];

impl World {
    fn history_with(&mut self, key: &str) {
        self.put("configmaps", "shop", "compose.blog.releases", json!({"data": {key: "2"}}));
    }

    /// Evaluates each version of the lock, and lets 11 s pass after it.
    fn see_locks(&mut self, versions: &[&str]) {
        for version in versions {
            self.put("configmaps", "shop", "compose.blog.lock", json!({"metadata": {"resourceVersion": version}}));
            self.evaluate();
            self.seen.now += SignedDuration::from_secs(11);
        }
    }
}

#[test]
fn a_deploy_is_unfinished_once_nothing_renews_its_lock() {
    let begun = Unfinished::Deploy.key();
    for (key, versions, expected) in [
        (begun, &["1", "2", "3"][..], &[][..]),
        (begun, &["1", "1"], &UNFINISHED),
        (begun, &["1", "1", "1", "2"], &[]),
        (begun, &[], &UNFINISHED),
        ("history.json", &["1", "1"], &[]),
    ] {
        let deploy = |world: &mut World| {
            world.history_with(key);
            world.see_locks(versions);
        };
        check(deploy, expected);
    }
}

#[test]
fn time_without_a_quorum_does_not_count() {
    let outage = |world: &mut World| {
        world.history_with(Unfinished::Deploy.key());
        world.seen.role = Role::Leaderless(Duration::from_secs(1));
        world.see_locks(&["1", "1", "1"]);
        world.seen.role = Role::InQuorum;
    };
    check(outage, &[]);
}

#[test]
fn the_next_step_names_only_commands_that_can_work() {
    for (change, expected) in [
        (Unfinished::Deploy, &["up", "rollback"][..]),
        (Unfinished::FirstDeploy, &["up", "down"]),
        (Unfinished::Rollback, &["rollback"]),
    ] {
        let report = check(|world| world.history_with(change.key()), &UNFINISHED);

        let quoted = report.problems[0].next_step.split('`');
        let commands: Vec<_> = quoted.filter_map(|text| text.strip_prefix("skiff compose -p blog -n shop ")).collect();
        assert_eq!(commands, expected);
    }
}
