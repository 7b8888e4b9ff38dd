//! Tests workload options beyond those in `manifests/workloads`: update strategies, termination and placement.

use crate::busybox;
use crate::kubectl::Kubectl;
use crate::local::Local;
use crate::workloads::{IMAGE, end};
use anyhow::ensure;

/// A container that runs this shell command.
fn container(script: &str) -> String {
    format!("[{{name: c, image: '{IMAGE}', command: [sh, -c, '{script}']}}]")
}

const IDLE: &str = "exec tail -f /dev/null";

fn begin<'l>(local: &'l Local, name: &str) -> anyhow::Result<Kubectl<'l>> {
    busybox::named(local, IMAGE)?;
    let k = Kubectl::newest(local, name)?;
    k.run(&format!("create namespace {name}"))?;
    Ok(k)
}

/// An `apps/v1` workload with idle pods and these extra spec fields.
fn workload(kind: &str, name: &str, more: &str) -> String {
    let template = format!(
        "{{metadata: {{labels: {{app: {name}}}}}, spec: {{terminationGracePeriodSeconds: 1, containers: {}}}}}",
        container(IDLE)
    );
    format!(
        "apiVersion: apps/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{selector: {{matchLabels: {{app: {name}}}}}, {more}, template: {template}}}\n"
    )
}

/// The pods' names with the value of MOOD in their templates, in order of name.
const MOODS: &str = "get pods --sort-by=.metadata.name -o \
    'jsonpath={range .items[*]}{.metadata.name}={.spec.containers[0].env[0].value} {end}'";

/// Partitioned and `OnDelete` updates.
pub fn stateful_sets(local: &Local) -> anyhow::Result<()> {
    let k = begin(local, "some-members")?;
    let more =
        "replicas: 3, serviceName: s, podManagementPolicy: Parallel, updateStrategy: {rollingUpdate: {partition: 2}}";
    k.pipe("apply -f -", &workload("StatefulSet", "s", more))?;
    k.expect_output("rollout status statefulset/s --timeout=60s", &["roll"])?;
    k.run("set env statefulset/s MOOD=sunny")?;
    k.expect_output("rollout status statefulset/s --timeout=60s", &["partitioned roll out complete: 1 new pods"])?;
    k.until(MOODS, |pods| pods.trim() == "s-0= s-1= s-2=sunny")?;
    k.run(r#"patch statefulset s -p '{"spec":{"updateStrategy":{"rollingUpdate":{"partition":0}}}}'"#)?;
    k.until(MOODS, |pods| pods.trim() == "s-0=sunny s-1=sunny s-2=sunny")?;
    k.expect_output("rollout status statefulset/s --timeout=60s", &["roll"])?;

    k.run(r#"patch statefulset s -p '{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}'"#)?;
    k.run("set env statefulset/s MOOD=calm")?;
    k.run("delete pod s-1 --wait=false")?;
    k.until(MOODS, |pods| pods.trim() == "s-0=sunny s-1=calm s-2=sunny")?;
    end(&k, "some-members")
}

/// Surge and `OnDelete` updates.
pub fn daemon_sets(local: &Local) -> anyhow::Result<()> {
    let k = begin(local, "surge")?;
    let more = "updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}";
    k.pipe("apply -f -", &workload("DaemonSet", "d", more))?;
    k.expect_output("rollout status daemonset/d --timeout=60s", &["successfully rolled out"])?;

    // A pod that never starts replaces no running pod.
    k.run("set image daemonset/d c=scenarios.local/never:1")?;
    k.until("get pods", |pods| pods.contains("Err") || pods.contains("BackOff"))?;
    k.expect_output("get daemonset d -o 'jsonpath={.status.numberReady}'", &["2"])?;
    k.run("rollout undo daemonset/d")?;
    k.expect_output("rollout status daemonset/d --timeout=60s", &["successfully rolled out"])?;

    k.run(r#"patch daemonset d -p '{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}'"#)?;
    k.run("set env daemonset/d MOOD=calm")?;
    // The surge pod of the undone update may still be terminating.
    let first = k.until("get pods -o name --field-selector spec.nodeName=a1", |pods| pods.lines().count() == 1)?;
    k.run(&format!("delete {}", first.trim()))?;
    let moods = "get pods --sort-by=.spec.nodeName -o 'jsonpath={range .items[*]}{.spec.nodeName}={.spec.containers[0].env[0].value} {end}'";
    k.until(moods, |pods| pods.trim() == "a1=calm a2=")?;
    end(&k, "surge")
}

/// The ways in which a Job can end or be kept from starting.
pub fn jobs(local: &Local) -> anyhow::Result<()> {
    let k = begin(local, "ends")?;
    let job = |name: &str, spec: &str, script: &str| {
        let template = format!(
            "{{spec: {{restartPolicy: Never, terminationGracePeriodSeconds: 1, containers: {}}}}}",
            container(script)
        );
        format!(
            "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: {name}}}\nspec: {{{spec}, template: {template}}}\n---\n"
        )
    };

    let by_index = "completionMode: Indexed, completions: 2, parallelism: 2";
    let alone = "if [ $JOB_COMPLETION_INDEX = 0 ]; then exit 0; fi";
    let jobs_yaml = [
        job("later", "suspend: true", "exit 0"),
        job(
            "fatal",
            "backoffLimit: 5, podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: In, values: [42]}}]}",
            "exit 42",
        ),
        job(
            "enough",
            &format!("{by_index}, successPolicy: {{rules: [{{succeededIndexes: \"0\"}}]}}"),
            &format!("{alone}; sleep 1000"),
        ),
        job("parts", &format!("{by_index}, backoffLimitPerIndex: 0"), &format!("{alone}; exit 1")),
        job("gone", "ttlSecondsAfterFinished: 0", "exit 0"),
        job("late", "activeDeadlineSeconds: 1", "sleep 1000"),
    ];

    k.pipe("apply -f -", &jobs_yaml.concat())?;

    let reasons = |name: &str| {
        format!("get job {name} -o 'jsonpath={{range .status.conditions[*]}}{{.type}}={{.reason}} {{end}}'")
    };
    k.wait_for_output(&reasons("later"), &["Suspended=JobSuspended"])?;
    k.wait_for_output(&reasons("fatal"), &["Failed=PodFailurePolicy"])?;
    k.expect_output("get job fatal -o 'jsonpath={.status.failed}'", &["1"])?;
    k.wait_for_output(&reasons("enough"), &["Complete=SuccessPolicy"])?;
    k.wait_for_output(&reasons("parts"), &["Failed=FailedIndexes"])?;
    k.expect_output("get job parts -o 'jsonpath={.status.completedIndexes} {.status.failedIndexes}'", &["0 1"])?;
    k.wait_for_output(&reasons("late"), &["Failed=DeadlineExceeded"])?;
    k.until("get jobs -o name", |jobs| !jobs.contains("gone"))?;

    k.run(r#"patch job later -p '{"spec":{"suspend":false}}'"#)?;
    k.wait_for_output(&reasons("later"), &["Complete=CompletionsReached"])?;

    // While a run is active, the next one waits for it or replaces it.
    let cron = |name: &str, policy: &str| {
        let job = format!(
            "{{spec: {{template: {{spec: {{restartPolicy: Never, terminationGracePeriodSeconds: 1, containers: {}}}}}}}}}",
            container(IDLE)
        );
        format!(
            "apiVersion: batch/v1\nkind: CronJob\nmetadata: {{name: {name}}}\nspec: {{schedule: '@every 2s', concurrencyPolicy: {policy}, jobTemplate: {job}}}\n---\n"
        )
    };
    k.pipe("apply -f -", &(cron("patient", "Forbid") + &cron("hasty", "Replace")))?;
    k.wait_for_output("describe cronjob patient", &["JobAlreadyActive"])?;
    let active = |name: &str| k.run(&format!("get cronjob {name} -o 'jsonpath={{.status.active[*].name}}'"));
    let patient = active("patient")?;
    ensure!(!patient.is_empty() && !patient.contains(' '), "one runs: {patient:?}");
    let first = k.until("get cronjob hasty -o 'jsonpath={.status.active[*].name}'", |now| !now.is_empty())?;
    k.until("get cronjob hasty -o 'jsonpath={.status.active[*].name}'", |now| !now.is_empty() && *now != first)?;
    end(&k, "ends")
}

/// Placement constraints, and which pods stay when a node is drained.
pub fn placement(local: &Local) -> anyhow::Result<()> {
    let k = begin(local, "places")?;
    // Two nodes, with at most one pod on each.
    let apart = "{requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: apart}}}]}";
    let deployment = workload("Deployment", "apart", "replicas: 3");
    k.pipe(
        "apply -f -",
        &deployment.replace("containers:", &format!("affinity: {{podAntiAffinity: {apart}}}, containers:")),
    )?;
    k.until("get deployment apart", |output| output.contains("2/3"))?;
    k.wait_for_output("get events", &["didn't match pod anti-affinity rules"])?;
    k.run("scale deployment apart --replicas=2")?;

    let budget = "apiVersion: policy/v1\nkind: PodDisruptionBudget\nmetadata: {name: apart}\nspec: {minAvailable: 2, selector: {matchLabels: {app: apart}}}\n";
    k.pipe("apply -f -", budget)?;
    k.until("get pdb apart -o 'jsonpath={.status.expectedPods} {.status.disruptionsAllowed}'", |output| {
        output.trim() == "2 0"
    })?;
    let selected = "--pod-selector=app=apart --timeout=15s";
    k.expect_failure(&format!("drain a1 {selected}"), &["violate the pod's disruption budget"])?;
    k.run("uncordon a1")?;
    k.until("get deployment apart", |output| output.contains("2/2"))?;

    // A manual taint evicts pods that do not tolerate it.
    k.run("taint node a1 storm=near:NoExecute")?;
    k.until("get pods -o 'jsonpath={.items[*].spec.nodeName}' --field-selector status.phase=Running", |nodes| {
        nodes.trim() == "a2"
    })?;
    k.run("taint node a1 storm-")?;
    k.until("get deployment apart", |output| output.contains("2/2"))?;

    let held = format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: held}}\nspec: {{terminationGracePeriodSeconds: 1, schedulingGates: [{{name: example.com/quota}}], containers: {}}}\n",
        container(IDLE)
    );
    k.pipe("apply -f -", &held)?;
    k.wait_for_output("get pod held", &["SchedulingGated"])?;
    k.run(r#"patch pod held --type=json -p '[{"op":"remove","path":"/spec/schedulingGates"}]'"#)?;
    k.run("wait --for=condition=Ready pod/held --timeout=60s")?;

    manual_endpoints(&k)?;
    end(&k, "places")
}

/// Manually written Endpoints are reachable through their Service.
fn manual_endpoints(k: &Kubectl) -> anyhow::Result<()> {
    let web = format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: web}}\nspec: {{terminationGracePeriodSeconds: 1, containers: {}}}\n",
        container("mkdir /tmp/w && echo here > /tmp/w/index.html && exec httpd -f -p 8080 -h /tmp/w")
    );
    k.pipe("apply -f -", &web)?;
    k.run("wait --for=condition=Ready pod/web --timeout=60s")?;
    let address = k.run("get pod web -o 'jsonpath={.status.podIP}'")?;
    let service =
        "apiVersion: v1\nkind: Service\nmetadata: {name: old}\nspec: {ports: [{port: 80, targetPort: 8080}]}\n---\n";
    let endpoints = format!(
        "apiVersion: v1\nkind: Endpoints\nmetadata: {{name: old}}\nsubsets: [{{addresses: [{{ip: {}}}], ports: [{{port: 8080}}]}}]\n",
        address.trim()
    );
    k.pipe("apply -f -", &(service.to_owned() + &endpoints))?;
    k.until("exec held -- wget -qO- http://old/", |output| output.trim() == "here").map(drop)
}
