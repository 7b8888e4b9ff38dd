//! Tests StatefulSets, DaemonSets, Jobs, CronJobs, HPAs and preemption with real programs, using the files in
//! `manifests/workloads`.

use crate::busybox;
use crate::kubectl::Kubectl;
use crate::local::Local;
use anyhow::ensure;

/// The image that the files name.
pub const IMAGE: &str = "docker.io/library/busybox:stable";

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/manifests/workloads");

/// Creates a namespace for the scenario and applies one of the files in it.
pub fn begin<'l>(local: &'l Local, name: &str) -> anyhow::Result<Kubectl<'l>> {
    busybox::named(local, IMAGE)?;
    let kubectl = Kubectl::newest(local, name)?;
    kubectl.run(&format!("create namespace {name}"))?;
    kubectl.expect_output(&format!("apply -f {FILES}/{name}.yaml"), &["created"])?;
    Ok(kubectl)
}

pub fn end(kubectl: &Kubectl<'_>, name: &str) -> anyhow::Result<()> {
    kubectl.run(&format!("delete namespace {name}")).map(drop)
}

/// Members start in order, resolve each other by name, retain their names, and are replaced one by one.
pub fn stateful_set(local: &Local) -> anyhow::Result<()> {
    let kubectl = begin(local, "members")?;
    kubectl.expect_output("rollout status statefulset/members --timeout=120s", &["complete"])?;
    let created = kubectl
        .run("get pods -o 'jsonpath={range .items[*]}{.metadata.name} {end}' --sort-by=.metadata.creationTimestamp")?;
    ensure!(created.trim() == "members-0 members-1 members-2", "they did not come in order: {created}");
    let wait_for_response = |client: &str, server: &str| {
        kubectl.until(&format!("exec {client} -- wget -qO- http://{server}.members:8080/"), |output| {
            output.trim() == server
        })
    };
    wait_for_response("members-0", "members-2")?;

    let uid = "get pod members-1 -o 'jsonpath={.metadata.uid}'";
    let before = kubectl.run(uid)?;
    kubectl.run("delete pod members-1 --wait=false")?;
    kubectl.until(uid, |now| !now.is_empty() && now != before)?;
    kubectl.expect_output("rollout status statefulset/members --timeout=120s", &["complete"])?;
    wait_for_response("members-2", "members-1")?;

    kubectl.run("set env statefulset/members MOOD=sunny")?;
    kubectl.expect_output("rollout status statefulset/members --timeout=120s", &["complete"])?;
    ensure!(kubectl.run("exec members-0 -- sh -c 'echo $MOOD'")?.trim() == "sunny", "the new template did not arrive");

    // A pod that cannot start does not block the rollout once the template is fixed.
    kubectl.run("set image statefulset/members httpd=scenarios.local/never:1")?;
    kubectl.until("get pod members-2", |pod| pod.contains("ErrImagePull") || pod.contains("ImagePullBackOff"))?;
    kubectl.run("rollout undo statefulset/members")?;
    kubectl.expect_output("rollout status statefulset/members --timeout=120s", &["complete"])?;

    kubectl.run("scale statefulset/members --replicas=1")?;
    kubectl.until("get pods -o name", |pods| pods.trim() == "pod/members-0")?;
    end(&kubectl, "members")
}

/// Each matching node has one pod, following changes to node labels.
pub fn daemon_set(local: &Local) -> anyhow::Result<()> {
    let kubectl = begin(local, "node-watch")?;
    kubectl.expect_output("rollout status daemonset/node-watch --timeout=120s", &["successfully rolled out"])?;
    let nodes = "get pods -o 'jsonpath={range .items[*]}{.spec.nodeName} {end}' --sort-by=.spec.nodeName";
    ensure!(kubectl.run(nodes)?.trim() == "a1 a2", "a pod on each node: {}", kubectl.run(nodes)?);
    kubectl.until("logs daemonset/node-watch", |output| output.starts_with("a1: ") || output.starts_with("a2: "))?;
    kubectl.run("set env daemonset/node-watch MOOD=sunny")?;
    kubectl.expect_output("rollout status daemonset/node-watch --timeout=120s", &["successfully rolled out"])?;
    kubectl.run("rollout undo daemonset/node-watch")?;
    kubectl.expect_output("rollout status daemonset/node-watch --timeout=120s", &["successfully rolled out"])?;
    let only = r#"{"spec":{"template":{"spec":{"nodeSelector":{"kubernetes.io/hostname":"a2"}}}}}"#;
    kubectl.run(&format!("patch daemonset node-watch -p '{only}'"))?;
    kubectl.until(nodes, |nodes| nodes.trim() == "a2")?;
    end(&kubectl, "node-watch")
}

/// Each index completes once, and a failing Job gives up.
pub fn job(local: &Local) -> anyhow::Result<()> {
    let kubectl = begin(local, "parts")?;
    kubectl.expect_output("wait --for=condition=complete job/parts --timeout=120s", &["condition met"])?;
    kubectl.expect_output("get job parts", &["Complete", "5/5"])?;
    let output = kubectl.run("logs -l job-name=parts --tail=-1")?;
    let mut lines: Vec<_> = output.lines().collect();
    lines.sort_unstable();
    ensure!(lines == (0..5).map(|n| format!("part {n} is done")).collect::<Vec<_>>(), "{output}");
    kubectl.run("delete job parts")?;
    kubectl.until("get pods -o name", |pods| pods.trim().is_empty())?;

    let yaml = kubectl.run(&format!("create job lost --image={IMAGE} --dry-run=client -o yaml -- sh -c 'exit 3'"))?;
    kubectl.pipe("apply -f -", &yaml.replace("\nspec:\n", "\nspec:\n  backoffLimit: 0\n"))?;
    kubectl.expect_output("wait --for=condition=failed job/lost --timeout=120s", &["condition met"])?;
    kubectl.wait_for_output("describe job lost", &["BackoffLimitExceeded"])?;
    end(&kubectl, "parts")
}

/// Jobs start on schedule, old ones are pruned, and one can be started manually.
pub fn cron_job(local: &Local) -> anyhow::Result<()> {
    let kubectl = begin(local, "tidy")?;
    kubectl.run("create job now --from=cronjob/tidy")?;
    kubectl.expect_output("wait --for=condition=complete job/now --timeout=120s", &["condition met"])?;
    kubectl.run(r#"patch cronjob tidy -p '{"spec":{"schedule":"@every 2s","successfulJobsHistoryLimit":1}}'"#)?;
    kubectl.until("get cronjob tidy -o 'jsonpath={.status.lastSuccessfulTime}'", |at| !at.is_empty())?;
    kubectl.until("describe cronjob tidy", |output| {
        output.contains("SawCompletedJob") && output.contains("SuccessfulDelete")
    })?;
    end(&kubectl, "tidy")
}

/// Replicas follow the load, and pod metrics are available.
pub fn autoscaler(local: &Local) -> anyhow::Result<()> {
    let kubectl = begin(local, "busy")?;
    kubectl.expect_output("rollout status deployment/busy --timeout=120s", &["successfully rolled out"])?;
    kubectl.until("top pods", |used| used.contains("busy-"))?;
    kubectl.until("top nodes", |used| used.contains("a1") && used.contains("a2"))?;
    kubectl.wait_for_output("get nodes -o jsonpath={..status.images}", &[IMAGE, "sizeBytes"])?;
    kubectl.expect_output("top pods -l app=other", &["No resources found"])?;
    let replicas = "get deployment busy -o 'jsonpath={.spec.replicas}'";
    let worker = kubectl.run("get pods -o name")?;
    kubectl.run(&format!("exec {} -- touch /tmp/work", worker.trim()))?;

    // Load that changes between two samples counts partially, so scaling may take two steps in either direction.
    kubectl.until(replicas, |now| now.trim() != "1")?;
    kubectl.until(replicas, |now| now.trim() == "3")?;

    // The event follows the scaling.
    kubectl.wait_for_output("describe hpa busy", &["SuccessfulRescale", "ValidMetricFound", "above target"])?;
    kubectl.run(&format!("exec {} -- rm /tmp/work", worker.trim()))?;
    kubectl.until(replicas, |now| now.trim() != "3")?;
    kubectl.until(replicas, |now| now.trim() == "1")?;

    kubectl.run("delete hpa busy")?;
    let none = r#"[{"op":"remove","path":"/spec/template/spec/containers/0/resources"}]"#;
    kubectl.run(&format!("patch deployment busy --type=json -p '{none}'"))?;
    kubectl.run("autoscale deployment busy --cpu-percent=50 --max=3")?;
    kubectl.until("describe hpa busy", |output| output.contains("missing request for cpu in container worker"))?;

    // Two HPAs for the same pods would disable each other.
    kubectl.run("delete hpa busy")?;
    scaled_kind(&kubectl)?;
    end(&kubectl, "busy")
}

/// A custom resource is scaled through its `scale` subresource, and a missing metric is reported.
fn scaled_kind(kubectl: &Kubectl) -> anyhow::Result<()> {
    let crd = format!("{FILES}/scaled-kind.yaml");
    kubectl.run(&format!("apply -f {crd}"))?;
    kubectl.run("wait --for=condition=established crd/crews.example.com --timeout=30s")?;

    let target = "scaleTargetRef: {apiVersion: example.com/v1, kind: Crew, name: deck}";
    let metric = "{type: External, external: {metric: {name: waves}, target: {type: AverageValue, averageValue: 5}}}";
    let objects = format!(
        "apiVersion: example.com/v1\nkind: Crew\nmetadata: {{name: deck}}\nspec: {{size: 1}}\n---\n\
         apiVersion: autoscaling/v2\nkind: HorizontalPodAutoscaler\nmetadata: {{name: deck}}\n\
         spec: {{{target}, minReplicas: 2, maxReplicas: 3, metrics: [{metric}]}}\n"
    );

    kubectl.pipe("apply -f -", &objects)?;
    kubectl.wait_for_output("describe hpa deck", &["scale is missing a selector"])?;
    kubectl
        .run(r#"patch crew deck --subresource=status --type=merge -p '{"status":{"members":"app=busy","size":1}}'"#)?;
    kubectl.until("get crew deck -o 'jsonpath={.spec.size}'", |size| size.trim() == "2")?;
    kubectl.wait_for_output(
        "describe hpa deck",
        &["FailedGetExternalMetric", "no metrics API (external.metrics.k8s.io) registered"],
    )?;

    kubectl.run("delete hpa deck")?;
    kubectl.run(&format!("delete -f {crd}")).map(drop)
}

/// A higher-priority pod preempts a lower-priority one, which gets its grace period.
pub fn preemption(local: &Local) -> anyhow::Result<()> {
    busybox::named(local, IMAGE)?;
    let k = Kubectl::newest(local, "room")?;
    k.run("create namespace room")?;
    k.run("create priorityclass urgent --value=1000")?;

    // One pod per node, with no capacity for another.
    let cores: u32 = k.run("get node a1 -o 'jsonpath={.status.allocatable.cpu}'")?.trim().parse()?;
    let millis = cores * 1000 * 2 / 3;

    let pod = |kind: &str, name: &str, class: &str| {
        let container = format!(
            "{{name: c, image: '{IMAGE}', command: [sh, -c, 'trap \"exit 0\" TERM; sleep 1000 & wait'], resources: {{requests: {{cpu: {millis}m}}}}}}"
        );
        let spec =
            format!("{{terminationGracePeriodSeconds: 5, priorityClassName: {class}, containers: [{container}]}}");
        match kind {
            "Pod" => format!("apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {spec}\n"),
            _ => format!(
                "apiVersion: apps/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{replicas: 2, selector: {{matchLabels: {{app: {name}}}}}, \
                 template: {{metadata: {{labels: {{app: {name}}}}}, spec: {spec}}}}}\n"
            ),
        }
    };

    k.pipe("apply -f -", &pod("Deployment", "calm", "''"))?;
    k.expect_output("rollout status deployment/calm --timeout=60s", &["successfully rolled out"])?;

    k.pipe("apply -f -", &pod("Pod", "urgent", "urgent"))?;
    k.expect_output("wait --for=condition=Ready pod/urgent --timeout=60s", &["condition met"])?;
    k.until("get events", |output| output.contains("Preempted by pod"))?;

    // The victim's replacement waits for the urgent pod.
    k.until("get deployment calm", |output| output.contains("1/2"))?;
    k.run("delete pod urgent")?;
    k.until("get deployment calm", |output| output.contains("2/2"))?;
    k.run("delete priorityclass urgent")?;
    end(&k, "room")
}
