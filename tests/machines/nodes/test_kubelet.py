"""What tools expect of a kubelet: its log and volume paths, its API on port 10250, its Lease and its metrics."""

import contextlib
import http.client
import json
import os
import re
import ssl
import urllib.parse
from datetime import UTC, datetime

import pytest

from harness.bench import IMAGE, ROOT, SUBNET, Cluster, network_of, run, wait_until, web_pod, workload
from harness.kubelet import kubelet_get
from harness.tools import require_variable

MONITORING = ROOT / "manifests/monitoring"
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"


def named(kind, name, api="v1", **fields):
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name, "labels": {"app": name}}, **fields}


def account(name, *rules, roles=()):
    """A ServiceAccount with a ClusterRole of its own, bound to that and to `roles`."""
    rbac = "rbac.authorization.k8s.io"
    subjects = [{"kind": "ServiceAccount", "name": name, "namespace": "default"}]
    references = [{"apiGroup": rbac, "kind": "ClusterRole", "name": role} for role in (name, *roles)]
    bindings = [
        named("ClusterRoleBinding", f"{name}-{n}", f"{rbac}/v1", subjects=subjects, roleRef=reference)
        for n, reference in enumerate(references)
    ]
    return [named("ServiceAccount", name), named("ClusterRole", name, f"{rbac}/v1", rules=rules), *bindings]


def reads(*resources):
    return {"apiGroups": [""], "resources": resources, "verbs": ["get", "list", "watch"]}


@pytest.fixture(scope="module")
def cluster(module_bench):
    """The pod `shop` on a1 logs a line each second, and has an emptyDir and a PVC."""
    cluster = Cluster(module_bench, agents=1)
    spec = web_pod(nodeSelector={"kubernetes.io/hostname": "a1"})
    spec["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
    script = "trap exit TERM; echo kept >/data/file; while [ ! -e /tmp/end ]; do echo order; sleep 1 & wait; done"
    till = {"name": "till", "image": IMAGE, "command": ["sh", "-c", script]}
    till |= {"volumeMounts": [{"name": "data", "mountPath": "/data"}], "resources": {"limits": {"cpu": "1"}}}
    spec["containers"].append(till)
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    cluster.apply(named("PersistentVolumeClaim", "data", spec=claim), named("Pod", "shop", spec=spec))
    cluster.wait_for_pods(1, "shop")
    return cluster


def test_the_api_servers_certificate_passes_the_checks_of_python_3_13(cluster):
    tls = ssl.create_default_context(cafile=cluster["s1"].data_dir / "agent/ca.crt")
    tls.verify_flags |= ssl.VERIFY_X509_STRICT
    connection = http.client.HTTPSConnection(cluster["s1"].address, 6443, context=tls, timeout=20)
    with network_of(cluster.bench.pid), contextlib.closing(connection):
        connection.request("GET", "/version")
        assert connection.getresponse().status == 200


def test_the_kubelet_api_serves_only_what_rbac_grants(cluster):
    cluster.apply(*account("scraper", reads("nodes/metrics", "nodes/pods")))
    token = cluster.kubectl("create", "token", "scraper").stdout.strip()
    for machine in cluster.machines:
        assert wait_until("the certificate is issued", lambda m=machine: kubelet_get(cluster, m, "/healthz"))[0] == 401
        status = cluster.get(f"/api/v1/nodes/{machine.name}")["status"]
        assert status["daemonEndpoints"]["kubeletEndpoint"]["Port"] == 10250
    a1 = cluster["a1"]
    assert kubelet_get(cluster, a1, "/metrics", "not-a-token")[0] == 401
    for path in ["/stats/summary", "/healthz", "/configz", "/containerLogs/default/shop/till"]:
        assert kubelet_get(cluster, a1, path, token)[0] == 403, path
        assert kubelet_get(cluster, a1, path, tls=cluster._tls)[0] == 200, path
    for path, part in [
        ("/pods", '"name":"shop"'),
        ("/metrics", 'kubelet_volume_stats_used_bytes{namespace="default",persistentvolumeclaim="data"}'),
        ("/metrics/cadvisor", "container_memory_swap{"),
        ("/metrics/probes", 'probe_type="Readiness",result="successful"'),
        ("/metrics/resource", "node_cpu_usage_seconds_total"),
    ]:
        code, body = kubelet_get(cluster, a1, path, token)
        assert code == 200 and part in body, body


def test_logs_and_volumes_are_at_the_kubelets_paths_while_the_pod_exists(cluster):
    a1 = cluster["a1"]
    cluster.apply(named("Pod", "brief", spec=web_pod(nodeName="a1")))
    pod = cluster.wait_for_pods(1, "brief")["brief"]
    uid = pod["metadata"]["uid"]
    identifier = re.fullmatch("skiff://([0-9a-f]{64})", pod["status"]["containerStatuses"][0]["containerID"])[1]
    link = a1.var_log / f"containers/brief_default_web-{identifier}.log"
    assert str(link.readlink()) == f"/var/log/pods/default_brief_{uid}/web/0.log"
    assert " stdout F order\n" in a1.sh("cat /var/log/containers/shop_default_till-*.log").stdout
    a1.sh(f"echo restored >/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir/scratch/file")
    assert cluster.kubectl("exec", "brief", "--", "cat", "/scratch/file").stdout == "restored\n"
    volume = cluster.get("/api/v1/namespaces/default/persistentvolumeclaims/data")["spec"]["volumeName"]
    assert a1.sh(f"cat /var/lib/kubelet/pods/*/volumes/*/{volume}/mount/file").stdout == "kept\n"
    cluster.kubectl("delete", "pod", "brief")
    left = a1.sh("find /var/log /var/lib/kubelet /var/lib/skiff/logs; cat /proc/mounts").stdout
    assert uid not in left and identifier not in left


def test_leases_are_renewed_without_writes(cluster):
    first = wait_until("the Lease exists", lambda: cluster.get(f"{LEASES}/a1"))
    assert (first["spec"]["holderIdentity"], first["metadata"]["ownerReferences"][0]["kind"]) == ("a1", "Node")
    wait_until(
        "it is renewed", lambda: cluster.get(LEASES)["items"][0]["spec"]["renewTime"] > first["spec"]["renewTime"]
    )
    assert cluster.get(f"{LEASES}/a1")["metadata"] == first["metadata"]


def test_cluster_info_names_the_server_and_its_ca(cluster):
    path = "/api/v1/namespaces/kube-public/configmaps/cluster-info"
    wait_until("it is published", lambda: cluster.get(path))
    file = cluster.bench.dir / "cluster-info"
    file.write_text(json.loads(cluster.kubectl("get", "--raw", path, "--as", "anyone").stdout)["data"]["kubeconfig"])
    view = json.loads(cluster.kubectl("config", "view", "--raw", "-o", "json", "--kubeconfig", file).stdout)
    assert view["clusters"][0]["cluster"]["server"] == f"https://{cluster['s1'].address}:6443"
    assert view["clusters"][0]["cluster"]["certificate-authority-data"] in cluster.kubeconfig.read_text()


def test_kubectl_top_works_while_metrics_server_is_down(cluster):
    name, spec = "v1beta1.metrics.k8s.io", {"service": {"name": "metrics-server", "namespace": "kube-system"}}
    cluster.kubectl("patch", "apiservice", name, "--type=merge", "-p", json.dumps({"spec": spec}))
    path = f"/apis/apiregistration.k8s.io/v1/apiservices/{name}"
    wait_until("it is unavailable", lambda: cluster.get(path)["status"]["conditions"][0]["status"] == "False")
    wait_until("usage is reported", lambda: "a1" in cluster.kubectl("top", "nodes").stdout)
    assert f'aggregator_unavailable_apiservice{{name="{name}"}} 1' in cluster.kubectl("get", "--raw", "/metrics").stdout

    cluster.kubectl("patch", "apiservice", name, "--type=merge", "-p", '{"spec": {"service": null}}')


@pytest.mark.long
@pytest.mark.alone
def test_a_watch_reports_renewals_until_the_node_is_silent(cluster):
    def renewed():
        return datetime.fromisoformat(cluster.get(f"{LEASES}/a1")["spec"]["renewTime"])

    watch = f"{LEASES}?watch=1&timeoutSeconds=12&fieldSelector=metadata.name%3Da1"
    added, modified = map(json.loads, cluster.kubectl("get", "--raw", watch).stdout.splitlines())
    assert modified["type"] == "MODIFIED"
    assert modified["object"]["spec"]["renewTime"] > added["object"]["spec"]["renewTime"]
    with cluster["a1"].paused():
        wait_until("the Lease ages", lambda: (datetime.now(UTC) - renewed()).total_seconds() > 3)
    cluster.wait_for_nodes()
    cluster.wait_for_pods(1, "shop")


@pytest.mark.long
def test_a_node_runs_while_its_kubelet_port_is_taken(bench):
    cluster, late = Cluster(bench, agents=0), bench.boot("a1")
    late.sh("/bin/busybox httpd -p 0.0.0.0:10250")
    late.start("agent", "--server", f"{SUBNET}.11:6443", "--token", cluster.token())
    wait_until("the node reports the port", lambda: cluster.events("KubeletPortUnavailable"))
    wait_until("the node is Ready", lambda: "a1" in cluster.ready_nodes())
    os.kill(next(pid for pid, words in late.processes().items() if "httpd" in words), 9)
    assert wait_until("the agent listens", lambda: kubelet_get(cluster, late, "/healthz"))[0] == 401


@pytest.mark.long
def test_a_lease_is_deleted_with_its_node(bench):
    cluster = Cluster(bench, agents=1)
    wait_until("the Lease exists", lambda: cluster.get(f"{LEASES}/a1"))
    cluster["a1"].power_off()
    cluster.kubectl("delete", "node", "a1")
    wait_until("it is deleted", lambda: [lease["metadata"]["name"] for lease in cluster.get(LEASES)["items"]] == ["s1"])


def program_pod(name, directory, command, mounts=(), **spec):
    """The spec of a pod that runs a program of this machine with its libraries, and has the ConfigMap NAME at /config."""
    paths = [path for path in (directory, "/usr/lib", "/lib", "/lib64", *mounts) if os.path.exists(path)]
    volumes = [{"name": f"host-{n}", "hostPath": {"path": path}} for n, path in enumerate(paths)]
    mounted = [{"name": f"host-{n}", "mountPath": path, "readOnly": True} for n, path in enumerate(paths)]
    container = {"name": name, "image": IMAGE, "command": command}
    container["volumeMounts"] = [*mounted, {"name": "config", "mountPath": "/config"}]
    volumes.append({"name": "config", "configMap": {"name": name}})
    return {"containers": [container], "volumes": volumes, "serviceAccountName": name, **spec}


# The names in the rules and dashboards of kube-prometheus-stack that have series on this cluster.
STANDARD_METRICS = """
    aggregator_unavailable_apiservice aggregator_unavailable_apiservice_total apiserver_request_terminations_total
    apiserver_client_certificate_expiration_seconds_bucket apiserver_request_total{verb="POST"}
    apiserver_request_sli_duration_seconds_bucket{verb="LIST",scope="cluster",le="30"} container_cpu_cfs_periods_total
    container_cpu_usage_seconds_total{image!=""} container_memory_swap container_network_receive_bytes_total
    kubelet_certificate_manager_client_expiration_renew_errors kubelet_certificate_manager_client_ttl_seconds
    kubelet_certificate_manager_server_ttl_seconds kubelet_server_expiration_renew_errors
    kubelet_pod_start_duration_seconds_bucket kubelet_pod_worker_duration_seconds_bucket kubelet_running_pods
    kubelet_runtime_operations_total kubelet_runtime_operations_errors_total kubelet_volume_stats_inodes_free
    kubelet_runtime_operations_duration_seconds_bucket kubeproxy_sync_proxy_rules_duration_seconds_bucket
    kubernetes_build_info process_cpu_seconds_total process_resident_memory_bytes process_start_time_seconds
    prober_probe_total rest_client_requests_total rest_client_request_duration_seconds_bucket
    scheduler_pod_scheduling_sli_duration_seconds_bucket scheduler_scheduling_algorithm_duration_seconds_bucket
    scheduler_scheduling_attempt_duration_seconds_bucket storage_operation_duration_seconds_bucket
    storage_operation_errors_total volume_manager_total_volumes workqueue_depth
""".split()


def scrape_job(name, role, path):
    """A job as the Prometheus charts write it: the pod's token, and the cluster CA."""
    job = {"job_name": f"{name}{path}", "scheme": "https", "metrics_path": path}
    job |= {"kubernetes_sd_configs": [{"role": role}], "bearer_token_file": f"{ACCOUNT}/token"}
    job["tls_config"] = {"ca_file": f"{ACCOUNT}/ca.crt"}
    if role == "endpoints":
        labels = [f"__meta_kubernetes_{label}" for label in ("namespace", "service_name", "endpoint_port_name")]
        job["relabel_configs"] = [{"action": "keep", "source_labels": labels, "regex": "default;kubernetes;https"}]
    return job


def problem(kind, subject, severity):
    return f'skiff_problem{{kind="{kind}",subject="{subject}",severity="{severity}"}}'


CRITICAL = ("SkiffProblem", "critical", "")
WARNING = ("SkiffProblem", "warning", "")
# Each case has the series of a server, and the alerts that then fire with their severity and their own labels.
ALERTS = [
    ({problem("SiteDown", "Site d/a", "notice"): 1}, []),
    ({problem("SiteDown", "Site d/a", "critical"): 1}, [CRITICAL]),
    (
        {problem("QuorumLost", "Cluster", "critical"): 1, "skiff_store_has_leader{}": 0},
        [("SkiffNoLeader", "critical", ',instance="s1"'), CRITICAL],
    ),
    (
        {problem("MachineLost", "Machine a1", "critical"): 1, 'skiff_node_silence_seconds{node="a1"}': 99},
        [("SkiffNodeSilent", "warning", ',node="a1"'), CRITICAL],
    ),
    ({problem("NodeNotReady", "Machine a1", "critical"): 1, 'skiff_node_silence_seconds{node="a1"}': 1}, [CRITICAL]),
    (
        {problem("TaskFailing", "Task s1/agent/mounts", "warning"): 1, 'skiff_task_failing{task="mounts"}': 1},
        [("SkiffTaskFailing", "warning", ',instance="s1",task="mounts"'), WARNING],
    ),
    (
        {problem("BackupFailing", "Backups s1", "warning"): 1, "skiff_backup_failed{}": 1},
        [("SkiffBackupFailed", "warning", ',instance="s1"'), WARNING],
    ),
    (
        {problem("BackupOverdue", "Backups s1", "warning"): 1, "skiff_backup_overdue{}": 1},
        [("SkiffBackupOverdue", "warning", ',instance="s1"'), WARNING],
    ),
    (
        {problem("StorageUnavailable", "Storage", "critical"): 1, "skiff_storage_copies{}": 1},
        [("SkiffStorageUnavailable", "critical", ""), CRITICAL],
    ),
    (
        {problem("StorageDegraded", "Storage", "notice"): 1, "skiff_storage_copies{}": 2},
        [("SkiffStorageDegraded", "warning", "")],
    ),
    (
        {problem("StorageDegraded", "Storage", "warning"): 1, "skiff_storage_copies{}": 3}
        | {"skiff_storage_problems{}": 1, "skiff_storage_used_bytes{}": 9, "skiff_storage_capacity_bytes{}": 10},
        [("SkiffStorageProblem", "warning", ""), ("SkiffStorageAlmostFull", "warning", ""), WARNING],
    ),
]


@pytest.mark.long
def test_alerts_keep_their_names_and_labels(tmp_path):
    def case(series, alerts):
        inputs = [
            {"series": name.replace("{", '{instance="s1",'), "values": f"{value}+0x20"}
            for name, value in series.items()
        ]
        firing = 'count by (alertname, severity, instance, node, task) (ALERTS{alertstate="firing"})'
        expected = [
            {"labels": f'{{alertname="{name}",severity="{severity}"{labels}}}', "value": 1}
            for name, severity, labels in alerts
        ]
        test = {"expr": firing, "eval_time": "20m", "exp_samples": expected}
        return {"interval": "1m", "input_series": inputs, "promql_expr_test": [test]}

    cases = {"rule_files": [str(MONITORING / "rules.yaml")], "tests": [case(*row) for row in ALERTS]}
    (tmp_path / "cases.json").write_text(json.dumps(cases))
    run(require_variable("SKIFF_PROMTOOL"), "test", "rules", tmp_path / "cases.json")


@pytest.mark.long
def test_prometheus_has_every_standard_target_up(cluster):
    programs = require_variable("SKIFF_PROMETHEUS")
    cluster.bench.run(require_variable("SKIFF_PROMTOOL"), "check", "rules", "--lint-fatal", MONITORING / "rules.yaml")
    jobs = [scrape_job("apiserver", "endpoints", f"/metrics{path}") for path in ("", "/slis")]
    paths = ("", "/cadvisor", "/probes", "/resource", "/slis")
    jobs += [scrape_job("kubelet", "node", f"/metrics{path}") for path in paths]
    timing = {"scrape_interval": "3s", "evaluation_interval": "3s"}
    config = {"global": timing, "scrape_configs": jobs, "rule_files": ["rules.yaml"]}
    files = {"prometheus.yml": json.dumps(config), "rules.yaml": (MONITORING / "rules.yaml").read_text()}
    command = [f"{programs}/prometheus", "--config.file=/config/prometheus.yml", "--storage.tsdb.path=/tmp/data"]
    urls = {"nonResourceURLs": ["/metrics", "/metrics/slis"], "verbs": ["get"]}
    cluster.apply(
        *account("prometheus", reads("nodes", "nodes/metrics", "services", "endpoints", "pods"), urls),
        named("ConfigMap", "prometheus", data=files),
        named("Pod", "prometheus", spec=program_pod("prometheus", programs, command)),
        named("APIService", "v1.absent.example", "apiregistration.k8s.io/v1")
        | {
            "spec": {"group": "absent.example", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}
            | {"service": {"name": "absent", "namespace": "default"}}
        },
    )

    def api(path):
        return cluster.get(f"/api/v1/namespaces/default/pods/prometheus:9090/proxy/api/v1/{path}")["data"]

    def query(text):
        return api(f"query?query={urllib.parse.quote(text)}")["result"]

    def all_up():
        targets = [
            (target["scrapeUrl"], target["health"], target["lastError"]) for target in api("targets")["activeTargets"]
        ]
        if len(targets) != 2 + 2 * len(paths) or any(health != "up" for _, health, _ in targets):
            raise OSError(targets)
        return True

    wait_until("all targets are up", all_up)
    for selector in STANDARD_METRICS:
        wait_until(f"{selector} has series", lambda s=selector: query(s))
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        expression = panel["targets"][0]["expr"].replace("$__rate_interval", "1m")
        # This cluster has no scheduled backups.
        wait_until(f"{expression} has series", lambda e=expression: query(e) or "backup" in e)
    rules = [rule for group in api("rules")["groups"] for rule in group["rules"]]
    assert {rule["health"] for rule in rules} == {"ok"}, rules
    assert [rule["name"] for rule in rules if rule["type"] == "alerting" and rule["state"] == "firing"] == []
    cluster.kubectl("delete", "pod/prometheus", "apiservice/v1.absent.example")


RSYSLOG = """
global(workDirectory="/tmp")
module(load="imfile")
module(load="mmkubernetes" kubernetesurl="https://kubernetes.default.svc" tls.cacert="ACCOUNT/ca.crt" tokenfile="ACCOUNT/token")
input(type="imfile" file="/var/log/containers/*.log" tag="kubernetes" addmetadata="on")
template(name="line" type="string" string="%$!kubernetes% %msg%\\n")
action(type="mmkubernetes")
action(type="omfile" file="/tmp/collected" template="line")
""".replace("ACCOUNT", ACCOUNT)


@pytest.mark.long
@pytest.mark.parametrize(
    "flags", [(), ("--cgroup", "second", "--data-dir", "/var/lib/second")], ids=["host", "private"]
)
def test_rsyslog_collects_lines_with_pod_labels(bench, flags):
    packages, cluster = require_variable("SKIFF_RSYSLOG"), Cluster(bench, agents=1, agent_flags=flags)
    command = [
        "sh",
        "-c",
        f"exec $0 -n -f /config/rsyslog.conf -i /tmp/pid -M $(echo {packages}/*/usr/lib/*/rsyslog | tr ' ' :)",
    ]
    spec = program_pod(
        "rsyslog", packages, [*command, f"{packages}/rsyslog/usr/sbin/rsyslogd"], ["/var/log"], nodeName="a1"
    )
    cluster.apply(
        *account("rsyslog", reads("pods", "namespaces")),
        named("ConfigMap", "rsyslog", data={"rsyslog.conf": RSYSLOG}),
        named("Pod", "rsyslog", spec=spec),
    )
    cluster.wait_for_pods(1, "rsyslog")
    container = {"name": "main", "image": IMAGE, "command": ["sh", "-c", "while echo order; do sleep 1; done"]}
    cluster.apply(named("Pod", "shop", spec={"nodeName": "a1", "containers": [container]}))

    def collected():
        lines = cluster.kubectl("exec", "rsyslog", "--", "cat", "/tmp/collected").stdout.splitlines()
        return [json.JSONDecoder().raw_decode(line)[0] for line in lines if line.endswith(" stdout F order")]

    metadata = wait_until("a line is collected", collected)[0]
    assert (metadata["pod_name"], metadata["container_name"], metadata["labels"]) == ("shop", "main", {"app": "shop"})
    assert bool(list(cluster["a1"].var_log.iterdir())) == (not flags)


@pytest.mark.long
def test_kube_scheduler_runs_as_a_second_scheduler_and_fails_over(cluster):
    programs = require_variable("SKIFF_KUBERNETES")
    election = {"leaderElect": True, "resourceName": "second", "resourceNamespace": "default"}
    config = {"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration"}
    config |= {"profiles": [{"schedulerName": "second"}], "leaderElection": election}
    leases = {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["create", "get", "update"]}
    spec = program_pod("second", programs, [f"{programs}/kube-scheduler", "--config=/config/config.yaml"])
    cluster.apply(
        *account("second", leases, reads("configmaps"), roles=["system:kube-scheduler", "system:volume-scheduler"]),
        named("ConfigMap", "second", data={"config.yaml": json.dumps(config)}),
        workload("Deployment", "second", spec, replicas=2),
    )
    replicas = cluster.wait_for_pods(2, "second")

    def schedule(name):
        """Returns the leader, once it has placed a pod with a new claim."""
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
        pod = web_pod(
            schedulerName="second", volumes=[{"name": "scratch", "persistentVolumeClaim": {"claimName": name}}]
        )
        cluster.apply(named("PersistentVolumeClaim", name, spec=claim), named("Pod", name, spec=pod))
        cluster.wait_for_pods(1, name)
        by = wait_until(
            "the event exists", lambda: [e for e in cluster.events("Scheduled") if e["involvedObject"]["name"] == name]
        )
        assert [event["reportingComponent"] for event in by] == ["second"]
        lease = cluster.get("/apis/coordination.k8s.io/v1/namespaces/default/leases/second")
        return lease["spec"]["holderIdentity"].split("_")[0]

    leader = schedule("first")
    assert leader in replicas
    cluster.kubectl("delete", "pod", leader)
    assert schedule("later") != leader
