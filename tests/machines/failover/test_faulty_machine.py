"""Other nodes stop relying on a machine that replicated storage has taken out. The tests set its mark themselves."""

import json

import pytest

from harness.bench import Cluster, wait_until, web_pod, workload

pytestmark = pytest.mark.long


def mark(cluster, node):
    cluster.patch(f"/api/v1/nodes/{node}", {"metadata": {"annotations": {"skiff.dev/storage-excluded": "true"}}})


def pull_on(cluster, node):
    """Starts a pod, and returns the event of its pull."""
    cluster.apply(workload("Deployment", node, web_pod(nodeName=node)))
    (pod,) = wait_until("the pod exists", lambda: cluster.pods(node))
    events = f"/api/v1/events?fieldSelector=reason%3DPulled,involvedObject.name%3D{pod}"
    return wait_until(f"{node} has the image", lambda: cluster.get(events)["items"])[0]["message"]


def server_of_the_agents(cluster):
    """Agents start with the first server of their list, whose order follows the servers' random IDs."""
    known = json.loads((cluster["a1"].data_dir / "agent/servers.json").read_text())
    return next(server for server in cluster.servers if f"{server.address}:6443" == known["servers"][0])


def test_nodes_leave_the_server_and_the_layers_of_a_faulty_machine(bench):
    cluster = Cluster(bench, servers=3, agents=2)
    faulty = server_of_the_agents(cluster)
    pull_on(cluster, faulty.name)

    mark(cluster, faulty.name)
    turn = f"the machine of the server at {faulty.address}:6443 is faulty"
    wait_until("the agents leave that server", lambda: all(turn in agent.log() for agent in cluster.agents))

    assert "other nodes" not in pull_on(cluster, "a1")
    assert "1 of 1 layer came from other nodes" in pull_on(cluster, "a2")
    cluster.wait_for_pods(3)
