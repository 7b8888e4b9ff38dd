//! Each case changes one thing in a healthy cluster, and expects the whole list.

mod deploys;
mod entrances;
mod paths;
mod planned;
mod risks;
mod shortages;
mod sites;
mod storage;
mod tenants;

use crate::observations::{Contact, Node, Observations, Role, Server};
use crate::{Memory, evaluate, evaluate_tenants};
use jiff::{SignedDuration, Timestamp};
use skiff_health::disk::{DiskFault, DiskHealth, Space};
use skiff_health::observed::{
    ClosedPort, FailedOrder, FailingBackend, FailingTask, NodeHealth, ServerHealth, VolumeSpace,
};
use skiff_health::{Report, SiteState};
use skiff_json::{Value, json};
use skiff_view::{Key, Resource};
use std::sync::Arc;
use std::time::Duration;

const NOW: &str = "2026-01-02T00:00:00Z";
const YESTERDAY: &str = "2026-01-01T00:00:00Z";
const SERVERS: [&str; 3] = ["s1", "s2", "s3"];

/// Three servers and the agents a1 and a2, which run the two pods of the site shop.example.
struct World {
    seen: Observations,
    memory: Memory,
}

fn merge(into: &mut Value, patch: &Value) {
    match patch.as_object() {
        Some(fields) => fields.iter().for_each(|(name, value)| merge(&mut into[name.as_str()], value)),
        None => *into = patch.clone(),
    }
}

fn conditions(all: &[(&str, &str)]) -> Value {
    let condition =
        |(kind, status): &(&str, &str)| json!({"type": kind, "status": status, "lastTransitionTime": YESTERDAY});
    Value::from(all.iter().map(condition).collect::<Vec<_>>())
}

fn owned_by(kind: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": format!("{}s/web", kind.to_lowercase()), "controller": true}])
}

impl World {
    fn healthy() -> World {
        let seen = Observations {
            now: NOW.parse().unwrap(),
            server: "s1".into(),
            backups: Some(Default::default()),
            ..Default::default()
        };
        let mut world = World { seen, memory: Memory::default() };
        world.seen.backups.as_mut().unwrap().are_objects_excluded = true;

        for name in SERVERS {
            world.server(name, |_| {});
        }
        for name in SERVERS.into_iter().chain(["a1", "a2"]) {
            world.node(name, json!({}));
            world.report(name, |_| {});
        }

        let class = json!({"spec": {"controller": "skiff.dev/ingress"}});
        world.put("networking.k8s.io/ingressclasses", "", "skiff", class);
        world.ingress("shop", "web");
        world.service("shop", "web", json!({}));
        world.deployment(2);
        world.put("apps/replicasets", "shop", "web", json!({"metadata": {"ownerReferences": owned_by("Deployment")}}));
        world.pod(1, json!({}));
        world.pod(2, json!({}));
        world
    }

    fn apply(&mut self, resource: &str, namespace: &str, name: &str, object: Option<&Value>) {
        let (group, plural) = resource.split_once('/').unwrap_or(("", resource));
        let json = object.map(Value::to_string);
        let resource = Resource::new(group, "v1", plural);
        self.seen.view.apply(&resource, &Key::new(namespace, name), json.as_ref().map(String::as_bytes)).unwrap();
    }

    fn put(&mut self, resource: &str, namespace: &str, name: &str, patch: Value) {
        let uid = format!("{}/{name}", resource.rsplit('/').next().unwrap());
        let mut object =
            json!({"metadata": {"namespace": namespace, "name": name, "uid": uid, "creationTimestamp": YESTERDAY}});
        merge(&mut object, &patch);
        self.apply(resource, namespace, name, Some(&object));
    }

    fn node(&mut self, name: &str, patch: Value) {
        let mut node = json!({
            "metadata": {"annotations": {"skiff.dev/ingress-ports": "80,443"}},
            "status": {"conditions": conditions(&[("Ready", "True")])},
        });
        merge(&mut node, &patch);
        self.put("nodes", "", name, node);
    }

    fn ingress(&mut self, namespace: &str, service: &str) {
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        let rule = json!({"host": "shop.example", "http": {"paths": [{"pathType": "Prefix", "backend": backend}]}});
        let spec = json!({"ingressClassName": "skiff", "rules": [rule]});
        self.put("networking.k8s.io/ingresses", namespace, namespace, json!({"spec": spec}));
    }

    fn service(&mut self, namespace: &str, name: &str, patch: Value) {
        let mut service = json!({"spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}});
        merge(&mut service, &patch);
        self.put("services", namespace, name, service);
    }

    fn deployment(&mut self, replicas: u32) {
        let spec = json!({"replicas": replicas, "selector": {}, "template": {"metadata": {"labels": {"app": "web"}}}});
        self.put("apps/deployments", "shop", "web", json!({"spec": spec}));
    }

    /// An odd pod is on a1, and an even one on a2.
    fn pod(&mut self, number: u32, patch: Value) {
        let mut pod = json!({
            "metadata": {"labels": {"app": "web"}, "ownerReferences": owned_by("ReplicaSet")},
            "spec": {"nodeName": format!("a{}", 2 - number % 2), "containers": []},
            "status": {"phase": "Running", "podIP": format!("10.0.0.{number}"), "conditions": conditions(&[("Ready", "True")])},
        });
        merge(&mut pod, &patch);
        self.put("pods", "shop", &format!("web-{number}"), pod);
    }

    /// Replaces both pods with new ones that have this status.
    fn redeploy(&mut self, status: &Value) {
        for number in [1, 2] {
            self.apply("pods", "shop", &format!("web-{number}"), None);
            self.pod(number + 2, json!({"metadata": {"creationTimestamp": NOW}, "status": status}));
        }
    }

    fn report(&mut self, name: &str, change: impl FnOnce(&mut NodeHealth)) {
        let mut health = NodeHealth::default();
        change(&mut health);
        self.seen.nodes.insert(name.into(), Node { health: Some(Arc::new(health)), ..Node::default() });
    }

    fn server(&mut self, name: &str, change: impl FnOnce(&mut ServerHealth)) {
        let mut health = ServerHealth { has_leader: true, ..ServerHealth::default() };
        change(&mut health);

        let contact = Contact::Reports {
            health: Arc::new(health),
            clock_offset: SignedDuration::ZERO,
            stuck_for: Duration::ZERO,
        };
        self.seen.servers.insert(name.into(), Server { is_voter: true, contact });
    }

    /// The machines stop, and no leader has reacted.
    fn power_off(&mut self, names: &[&str]) {
        let silence = Duration::from_secs(20);
        for name in SERVERS {
            self.server(name, |health| health.silent_nodes = names.iter().map(|name| name.to_string()).collect());
        }
        for name in names {
            self.seen.nodes.insert(name.to_string(), Node { absence: silence, ..Node::default() });
            if let Some(server) = self.seen.servers.get_mut(*name) {
                server.contact = Contact::Silent(silence);
            }
        }
    }

    fn close_port(&mut self, number: u32) {
        let closed =
            ClosedPort { namespace: "shop".into(), pod: format!("web-{number}"), port: 8080, is_loopback_only: false };
        self.report(&format!("a{}", 2 - number % 2), |health| health.closed_ports = vec![closed]);
    }

    fn wait(&mut self, seconds: i64) {
        self.evaluate();
        self.seen.now += SignedDuration::from_secs(seconds);
    }

    fn evaluate(&mut self) -> Report {
        self.seen.sites = Arc::new(skiff_reconcile::sites::sites(&self.seen.view));
        let tenants = evaluate_tenants(&self.seen, &self.memory);
        let (report, memory) = evaluate(&self.seen, &tenants, &self.memory);
        self.memory = memory;
        report
    }
}

/// Changes a cluster that has been serving, and compares the list.
#[track_caller]
fn check(change: impl FnOnce(&mut World), expected: &[&str]) -> Report {
    let mut world = World::healthy();
    world.evaluate();
    change(&mut world);

    let report = world.evaluate();
    let line = |problem: &skiff_health::Problem| {
        let cause = problem.cause.as_ref().map(|cause| format!(" <- {cause}")).unwrap_or_default();
        format!("{:?} {:?} {}{cause}", problem.severity, problem.kind, problem.subject)
    };
    assert_eq!(report.problems.iter().map(line).collect::<Vec<_>>(), expected, "{:#?}", report.problems);
    report
}

fn unready() -> Value {
    json!({"conditions": conditions(&[("Ready", "False")])})
}

fn crashing() -> Value {
    let container = json!({
        "name": "web", "restartCount": 3, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
        "lastState": {"terminated": {"exitCode": 7}},
    });
    json!({"conditions": conditions(&[("Ready", "False")]), "containerStatuses": [container]})
}

fn disk(used_percent: u64, fault: Option<DiskFault>) -> Vec<DiskHealth> {
    let space = Space { used_bytes: used_percent, free_bytes: 100 - used_percent, ..Space::default() };
    vec![DiskHealth { space, fault, ..DiskHealth::default() }]
}

const ALL_DOWN: [&str; 2] =
    ["Critical WorkloadDown Deployment shop/web", "Critical SiteDown Site shop/shop.example <- Deployment shop/web"];

#[test]
fn a_healthy_cluster_has_no_problem_and_lists_its_site() {
    let report = check(|_| {}, &[]);
    let [site] = &report.sites[..] else { panic!("{report:?}") };

    assert_eq!((site.address.as_str(), site.state, site.serving), ("http://shop.example", SiteState::Up, 2));
    assert_eq!(report.verdict, "Everything works.");
}

#[test]
fn a_lost_machine_is_the_cause_of_what_it_takes_down() {
    check(
        |world| world.power_off(&["a1"]),
        &[
            "Critical MachineLost Machine a1",
            "Warning WorkloadDegraded Deployment shop/web <- Machine a1",
            "Warning SiteDegraded Site shop/shop.example <- Machine a1",
        ],
    );
    check(
        |world| world.power_off(&["s3"]),
        &["Critical MachineLost Machine s3", "Warning QuorumAtRisk Cluster <- Machine s3"],
    );
}

#[test]
fn a_machine_stays_a_problem_after_its_pods_were_replaced() {
    let fail_over = |world: &mut World| {
        world.power_off(&["a1"]);
        let suspected = conditions(&[("Ready", "True"), ("skiff.dev/Suspected", "True")]);
        world.pod(1, json!({"status": {"conditions": suspected}}));
        world.pod(4, json!({"metadata": {"annotations": {"skiff.dev/spare-for": "pods/web-1"}}}));
    };
    let report = check(fail_over, &["Critical MachineLost Machine a1"]);

    assert_eq!(
        report.problems[0].action.as_deref(),
        Some("took its 1 pod out of service, and has 1 replacement ready elsewhere")
    );
}

#[test]
fn a_failover_without_a_ready_spare_reports_only_the_withdrawal() {
    let withdraw = |world: &mut World| {
        world.power_off(&["a1"]);
        let suspected = conditions(&[("Ready", "True"), ("skiff.dev/Suspected", "True")]);
        world.pod(1, json!({"status": {"conditions": suspected}}));
    };
    let expected = ["Critical MachineLost Machine a1", "Warning WorkloadDegraded Deployment shop/web <- Machine a1"];

    assert_eq!(check(withdraw, &expected).problems[0].action.as_deref(), Some("took its 1 pod out of service"));
}

#[test]
fn without_a_quorum_no_site_is_up() {
    let lose_two = |world: &mut World| {
        world.power_off(&["s2", "s3"]);
        world.server("s1", |health| {
            *health = ServerHealth { silent_nodes: vec!["s2".into(), "s3".into()], ..Default::default() }
        });
        world.seen.role = Role::Leaderless(Duration::from_secs(18));
    };
    let report = check(
        lose_two,
        &[
            "Critical QuorumLost Cluster",
            "Unknown NotObserved Cluster",
            "Critical MachineLost Machine s2 <- Cluster",
            "Critical MachineLost Machine s3 <- Cluster",
        ],
    );

    assert_eq!(report.sites[0].state, SiteState::Unknown);
    assert!(report.problems[0].next_step.starts_with("start the servers that are down"));
}

#[test]
fn a_server_that_hears_no_machine_says_that_it_may_be_cut_off() {
    let mut world = World::healthy();
    let others = ["s2", "s3", "a1", "a2"];
    world.power_off(&others);
    world.server("s1", |health| {
        *health = ServerHealth { silent_nodes: others.map(String::from).into(), ..Default::default() }
    });
    world.seen.role = Role::Leaderless(Duration::from_secs(18));

    let (report, _) = evaluate(&world.seen, &evaluate_tenants(&world.seen, &world.memory), &world.memory);
    assert_eq!(report.problems[0].summary, "server s1 has no quorum: it is cut off, or all other machines are down");
    assert!(report.problems[0].next_step.starts_with("run `skiff status` on another server"));
}

#[test]
fn a_drained_machine_may_be_off_for_a_while() {
    let drain = |world: &mut World| {
        world.node("s3", json!({"spec": {"unschedulable": true}}));
        world.power_off(&["s3"]);
    };
    check(drain, &["Notice MachineLost Machine s3", "Notice QuorumAtRisk Cluster <- Machine s3"]);

    let forget = |world: &mut World| {
        drain(world);
        world.seen.nodes.get_mut("s3").unwrap().absence = Duration::from_hours(1);
    };
    check(forget, &["Critical MachineLost Machine s3", "Warning QuorumAtRisk Cluster <- Machine s3"]);
}

#[test]
fn a_ready_pod_may_not_serve() {
    let report = check(|world| [1, 2].into_iter().for_each(|number| world.close_port(number)), &ALL_DOWN);
    assert_eq!((report.workloads[0].serving, report.failing_pods.len()), (0, 2));

    let fail = |world: &mut World, all_fail| {
        let backend = |number| FailingBackend { address: format!("10.0.0.{number}:8080").parse().unwrap(), all_fail };
        world.report("s1", |health| health.failing_backends = vec![backend(1), backend(2)]);
    };
    check(|world| fail(world, true), &ALL_DOWN);
    check(|world| fail(world, false), &["Warning SiteDegraded Site shop/shop.example"]);
    check(
        |world| world.service("shop", "web", json!({"spec": {"ports": [{"port": 80, "targetPort": "http"}]}})),
        &ALL_DOWN,
    );
}

#[test]
fn a_container_is_in_a_crash_loop_until_it_outlasts_its_previous_run() {
    let restart = |world: &mut World| {
        let exit = json!({"exitCode": 1, "startedAt": "2026-01-01T23:59:00Z", "finishedAt": "2026-01-01T23:59:20Z"});
        let container =
            json!({"restartCount": 4, "state": {"running": {"startedAt": NOW}}, "lastState": {"terminated": exit}});
        [1, 2].into_iter().for_each(|number| world.pod(number, json!({"status": {"containerStatuses": [container]}})));
    };
    check(restart, &["Warning WorkloadDegraded Deployment shop/web"]);

    let outlast = |world: &mut World| {
        restart(world);
        world.wait(31);
    };
    check(outlast, &[]);
}

#[test]
fn a_deploy_needs_a_person_only_if_it_fails_or_takes_too_long() {
    let starting = ["Notice WorkloadDown Deployment shop/web", "Notice SiteDown Site shop/shop.example"];
    check(|world| world.redeploy(&unready()), &starting);
    check(|world| world.redeploy(&crashing()), &ALL_DOWN);

    let mut unstarted = crashing();
    unstarted["containerStatuses"][0]["lastState"]["terminated"] =
        json!({"exitCode": 128, "reason": "StartError", "message": "no such file"});
    let report = check(|world| world.redeploy(&unstarted), &ALL_DOWN);
    assert!(report.problems[0].evidence[0].contains("cannot start its container web: no such file"), "{report:?}");

    let never_ready = |world: &mut World| {
        world.redeploy(&unready());
        world.wait(121);
    };
    check(never_ready, &ALL_DOWN);

    let first_deploy = |world: &mut World| {
        world.memory = Memory::default();
        never_ready(world);
    };
    check(first_deploy, &starting);

    check(|world| world.pod(3, json!({"status": crashing()})), &["Warning RolloutFailing Deployment shop/web"]);
    check(|world| world.pod(3, json!({"metadata": {"creationTimestamp": NOW}, "status": unready()})), &[]);
}

#[test]
fn a_stopped_site_is_no_problem_but_a_missing_backend_is() {
    let stop = |world: &mut World| {
        world.deployment(0);
        [1, 2].into_iter().for_each(|number| world.apply("pods", "shop", &format!("web-{number}"), None));
    };
    assert_eq!(check(stop, &[]).sites[0].state, SiteState::Stopped);

    let down = ["Critical SiteDown Site shop/shop.example"];
    check(|world| world.ingress("shop", "absent"), &down);
    check(|world| world.service("shop", "web", json!({"spec": {"selector": {"app": "typo"}}})), &down);
}

#[test]
fn a_host_that_another_namespace_swallows_is_down() {
    let publish = |world: &mut World| {
        let point = json!({"ip": "192.0.2.1", "ports": [{"port": 80, "protocol": "TCP"}]});
        let status = json!({"loadBalancer": {"ingress": [point]}});
        world.service("other", "proxy", json!({"spec": {"type": "LoadBalancer", "selector": null}, "status": status}));
    };
    let report = check(publish, &["Critical SiteDown Site shop/shop.example"]);
    assert!(report.problems[0].evidence[0].contains("port 80/TCP of the nodes is taken by the Service other/proxy"));

    check(|world| world.ingress("thief", "web"), &["Critical SiteDown Site thief/shop.example"]);
}

#[test]
fn disks_and_volumes_are_named() {
    check(|world| world.report("a1", |health| health.disks = disk(89, None)), &[]);
    check(|world| world.report("a1", |health| health.disks = disk(92, None)), &["Warning DiskFull Machine a1"]);
    check(
        |world| world.server("s2", |health| health.disks = disk(1, Some(DiskFault::Stalled))),
        &["Critical DiskStalled Machine s2", "Warning QuorumAtRisk Cluster <- Machine s2"],
    );

    let fill = |world: &mut World, reporter| {
        let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
        world.pod(1, json!({"spec": {"volumes": [volume]}}));
        let space = Space { used_bytes: 1, free_bytes: 1, full_in_seconds: Some(3600), ..Space::default() };
        world.report(reporter, |health| {
            health.volumes = vec![VolumeSpace { namespace: "shop".into(), claim: "data".into(), space }]
        });
    };
    check(|world| fill(world, "a1"), &["Warning VolumeFilling Volume shop/data"]);
    check(|world| fill(world, "a2"), &[]);
}

#[test]
fn the_node_with_the_most_broken_paths_is_blamed() {
    let cut = |world: &mut World| {
        for name in ["s1", "s2", "a1"] {
            world.report(name, |health| health.unreachable = vec!["s3".into()]);
        }
    };
    check(cut, &["Critical NodeUnreachable Machine s3"]);
    check(
        |world| world.report("a2", |health| health.unreachable = vec!["s1".into()]),
        &["Critical NodeUnreachable Machine a2"],
    );
}

#[test]
fn the_clock_that_differs_from_the_others_is_wrong_even_if_it_is_this_servers() {
    let set = |world: &mut World, names: &[&str]| {
        for name in names {
            let offset = SignedDuration::from_secs(90);
            world.seen.nodes.get_mut(*name).unwrap().clock_offset = offset;
            if let Some(Contact::Reports { clock_offset, .. }) =
                world.seen.servers.get_mut(*name).map(|one| &mut one.contact)
            {
                *clock_offset = offset;
            }
        }
    };
    check(|world| set(world, &["a2"]), &["Warning ClockSkew Machine a2"]);
    check(|world| set(world, &["s2", "s3", "a1", "a2"]), &["Warning ClockSkew Machine s1"]);
}

#[test]
fn a_certificate_is_a_problem_if_it_will_not_be_renewed_in_time() {
    let certificate = |days_left: i64, has_failed: bool| {
        move |world: &mut World| {
            let day = |days: i64| NOW.parse::<Timestamp>().unwrap() + SignedDuration::from_hours(24 * days);
            world.seen.certificates.insert(Key::new("shop", "tls"), Some(day(days_left - 90)..day(days_left)));

            let order =
                FailedOrder { namespace: "shop".into(), secret: "tls".into(), reason: "503".into(), retry: day(1) };
            world.server("s2", |health| health.failed_orders = Vec::from_iter(has_failed.then_some(order)));
        }
    };
    check(certificate(20, false), &[]);
    check(certificate(29, true), &["Notice CertificateExpiring Certificate shop/tls"]);
    check(certificate(20, true), &["Warning CertificateExpiring Certificate shop/tls"]);
    check(certificate(10, false), &["Warning CertificateExpiring Certificate shop/tls"]);
    check(certificate(-1, false), &["Critical CertificateExpiring Certificate shop/tls"]);
}

#[test]
fn a_task_that_fails_since_a_machine_was_lost_is_part_of_that_incident() {
    let task = FailingTask { process: "agent".into(), task: "sync".into(), seconds: 30, ..FailingTask::default() };
    let fail = |world: &mut World| world.report("a2", |health| health.failing_tasks = vec![task.clone()]);
    check(fail, &["Warning TaskFailing Task a2/agent/sync"]);

    let with_loss = |world: &mut World| {
        world.power_off(&["s3"]);
        fail(world);
    };
    let report = check(
        with_loss,
        &[
            "Critical MachineLost Machine s3",
            "Warning QuorumAtRisk Cluster <- Machine s3",
            "Warning TaskFailing Task a2/agent/sync <- Machine s3",
        ],
    );
    assert!(report.problems.iter().all(|problem| !problem.next_step.contains("remove")));
}

#[test]
fn what_was_not_observed_is_unknown() {
    let report =
        check(|world| world.seen.nodes.get_mut("a1").unwrap().health = None, &["Unknown NotObserved Machine a1"]);
    assert!(report.verdict.contains("cannot observe"));

    check(
        |world| world.seen.servers.get_mut("s2").unwrap().contact = Contact::Unobserved,
        &["Unknown NotObserved Machine s2"],
    );
    let disconnected = json!({"status": {"conditions": conditions(&[("skiff.dev/Suspected", "Unknown")])}});
    let expected = ["Critical NodeNotReady Machine a1", "Unknown NotObserved Deployment shop/web <- Machine a1"];
    check(|world| world.node("a1", disconnected), &expected);
    check(|world| world.seen.backups = None, &["Unknown NotObserved Backups"]);
}

#[test]
fn a_cron_job_fails_until_a_run_succeeds() {
    let run = |world: &mut World, status: Value| {
        let spec = json!({"schedule": "@daily", "jobTemplate": {}});
        world.put("batch/cronjobs", "shop", "report", json!({"spec": spec, "status": status}));
    };
    let failing = ["Warning JobFailing CronJob shop/report"];
    let running = json!({"lastScheduleTime": NOW, "active": [{}]});

    check(|world| run(world, running.clone()), &[]);
    check(|world| run(world, json!({"lastScheduleTime": YESTERDAY, "lastSuccessfulTime": NOW})), &[]);

    let fail_and_run_again = |world: &mut World| {
        run(world, json!({"lastScheduleTime": YESTERDAY}));
        world.wait(1);
        run(world, running);
    };
    check(fail_and_run_again, &failing);
}

#[test]
fn an_outage_stays_part_of_its_incident_for_a_while_after_the_machine_returns() {
    let recover = |world: &mut World, seconds| {
        world.power_off(&["a1"]);
        world.evaluate();

        world.power_off(&[]);
        world.report("a1", |_| {});
        world.pod(1, json!({"status": unready()}));
        world.wait(seconds);
    };
    check(|world| recover(world, 10), &["Warning WorkloadDegraded Deployment shop/web <- Machine a1"]);
    check(|world| recover(world, 40), &["Warning WorkloadDegraded Deployment shop/web"]);
}

#[test]
fn a_compose_service_may_exit_with_zero_unless_it_is_a_site() {
    let exit = |world: &mut World, code: i32| {
        let mut status = unready();
        status["containerStatuses"] = json!([{"name": "web", "state": {"terminated": {"exitCode": code}}}]);
        let metadata = json!({"annotations": {skiff_compose_proto::annotations::RESTART: "web=no"}});
        [1, 2].into_iter().for_each(|number| world.pod(number, json!({"metadata": metadata, "status": status})));
    };
    check(|world| exit(world, 0), &["Critical SiteDown Site shop/shop.example"]);
    check(|world| exit(world, 1), &ALL_DOWN);
}

#[test]
fn a_failed_job_is_a_problem() {
    let end = |world: &mut World, kind| {
        world.put("batch/jobs", "shop", "migrate", json!({"status": {"conditions": conditions(&[(kind, "True")])}}));
    };
    let without_pods =
        |world: &mut World| world.put("batch/jobs", "shop", "migrate", json!({"spec": {"template": {}}}));
    check(without_pods, &["Warning JobFailing Job shop/migrate"]);
    check(|world| end(world, "Complete"), &[]);
    check(|world| end(world, "Failed"), &["Warning JobFailing Job shop/migrate"]);
}

#[test]
fn each_published_port_is_a_site() {
    let publish = |world: &mut World| {
        let ports = json!([{"port": 81, "targetPort": 9090, "nodePort": 30081}, {"port": 80, "targetPort": 8080, "nodePort": 30080}]);
        world.service("shop", "web", json!({"spec": {"type": "NodePort", "ports": ports}}));
    };
    let close = |world: &mut World| {
        for number in [1, 2] {
            let closed = ClosedPort {
                namespace: "shop".into(),
                pod: format!("web-{number}"),
                port: 9090,
                is_loopback_only: false,
            };
            world.report(&format!("a{number}"), |health| health.closed_ports = vec![closed]);
        }
    };

    let unused = |world: &mut World| {
        publish(world);
        close(world);
    };
    let report = check(unused, &["Notice PortUnused Site shop/service/web:81"]);
    assert_eq!(
        report.sites.iter().map(|site| site.state).collect::<Vec<_>>(),
        [SiteState::Up, SiteState::Down, SiteState::Up]
    );

    let stop_listening = |world: &mut World| {
        publish(world);
        world.wait(1);
        close(world);
    };
    check(stop_listening, &["Critical SiteDown Site shop/service/web:81"]);
}

#[test]
fn a_service_whose_port_is_taken_serves_at_its_node_port() {
    let publish = |world: &mut World| {
        let ports = json!([{"port": 80, "targetPort": 8080, "nodePort": 30080}]);
        world.service("shop", "web", json!({"spec": {"type": "LoadBalancer", "ports": ports}}));
    };
    let report = check(publish, &["Notice PortTaken Site shop/service/web:80"]);

    assert!(report.sites[0].address.ends_with(":30080"), "{report:?}");
}

#[test]
fn a_site_that_rejects_every_client_is_down() {
    let edit = |world: &mut World, patch: Value| {
        let mut ingress = json!(**world.seen.view.ingresses.get(&Key::new("shop", "shop")).unwrap());
        merge(&mut ingress, &patch);
        world.put("networking.k8s.io/ingresses", "shop", "shop", ingress);
    };
    let annotate = |annotations: &[(&str, &str)]| {
        let mut patch = json!({});
        for (name, value) in annotations {
            patch["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}").as_str()] = json!(value);
        }
        check(|world| edit(world, patch), &["Critical SiteDown Site shop/shop.example"]);
    };
    annotate(&[("denylist-source-range", "0.0.0.0/0,::/0")]);
    annotate(&[("auth-type", "basic"), ("auth-secret", "absent")]);

    let lack_certificate = |world: &mut World| {
        edit(world, json!({"spec": {"tls": [{"secretName": "tls"}]}}));
        world.seen.certificates.insert(Key::new("shop", "tls"), None);
        world.wait(301);
    };
    check(
        lack_certificate,
        &[
            "Critical CertificateExpiring Certificate shop/tls",
            "Critical SiteDown Site shop/shop.example <- Certificate shop/tls",
        ],
    );

    let route = json!({"kind": "HTTPRoute", "spec": {"parentRefs": [{"name": "absent"}]}});
    check(
        |world| world.put("gateway.networking.k8s.io/httproutes", "shop", "web", route),
        &["Critical SiteDown Site shop/httproute/web"],
    );
}

#[test]
fn repeated_power_cuts_are_no_crash_loop() {
    let exit = json!({
        "exitCode": 137, "reason": "ContainerStatusUnknown",
        "startedAt": "2026-01-01T23:59:00Z", "finishedAt": "2026-01-01T23:59:20Z",
    });
    let container =
        json!({"restartCount": 2, "state": {"running": {"startedAt": NOW}}, "lastState": {"terminated": exit}});
    check(|world| world.pod(1, json!({"status": {"containerStatuses": [container]}})), &[]);
}

#[test]
fn a_worker_may_finish_and_start_again() {
    let rest = |world: &mut World, started| {
        let mut status = crashing();
        let exit = json!({"exitCode": 0, "startedAt": started, "finishedAt": NOW});
        status["containerStatuses"][0]["lastState"]["terminated"] = exit;
        world.pod(1, json!({"status": status}));
    };
    check(|world| rest(world, YESTERDAY), &["Notice WorkloadDegraded Deployment shop/web"]);
    check(|world| rest(world, NOW), &["Warning WorkloadDegraded Deployment shop/web"]);
}

#[test]
fn failing_backups_of_several_servers_are_one_incident() {
    let fail = |world: &mut World| {
        for (server, since) in [("s1", NOW), ("s3", YESTERDAY)] {
            let failure = skiff_routes::backup::Failure::after(None, since.parse().unwrap(), "access denied".into());
            let status = skiff_routes::backup::ServerStatus {
                server: server.into(),
                failure: Some(failure),
                ..Default::default()
            };
            world.seen.backups.as_mut().unwrap().servers.push(status);
        }
    };
    check(fail, &["Warning BackupFailing Backups s3", "Warning BackupFailing Backups s1 <- Backups s3"]);
}

#[test]
fn requests_that_fail_across_a_broken_path_belong_to_that_incident() {
    let cut = |health: &mut NodeHealth| {
        health.unreachable = vec!["a1".into()];
        health.failing_backends = vec![FailingBackend { address: "10.0.0.1:8080".parse().unwrap(), all_fail: true }];
    };
    check(
        |world| world.report("a2", cut),
        &[
            "Critical NodeUnreachable Machine a2",
            "Warning WorkloadDegraded Deployment shop/web <- Machine a2",
            "Warning SiteDegraded Site shop/shop.example <- Machine a2",
        ],
    );
}
