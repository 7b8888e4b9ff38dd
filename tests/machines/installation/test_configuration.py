"""The configuration file, join tokens and shell completion, as an operator uses them."""

import json

from harness.bench import BINARY, wait_until

CONFIG = "/var/lib/config.yaml"


def node_labels(server):
    result = server.skiff("get", "nodes", "-o", "json", check=False)
    nodes = json.loads(result.stdout)["items"] if result.returncode == 0 else []
    return {node["metadata"]["name"]: node["metadata"]["labels"] for node in nodes}


def test_a_cluster_from_configuration_files(bench):
    server, agent = bench.boot("s1"), bench.boot("a1")
    text = "\ufeff# Saved on Windows.\r\nname: from-file\r\nnode-label: disk=ssd\r\nmax-pods: 7\r\n"
    (server.var_lib / "config.yaml").write_text(text, newline="")
    server.start("server", "--config", CONFIG, "--name", "from-flag")
    wait_until("the server's node has its label", lambda: node_labels(server).get("from-flag", {}).get("disk") == "ssd")
    assert server.skiff("get", "node", "from-flag", "-o", "jsonpath={.status.capacity.pods}").stdout == "7"

    created = server.skiff("token", "create")
    token = created.stdout.strip()
    *_, flag, address, _, printed = created.stderr.split()
    assert (flag, printed) == ("--server", token)
    (agent.var_lib / "config.yaml").write_text(f"server: {address}\ntoken: {token}\nnode-label: [a=1, b=2]\n")
    agent.start("agent", f"--config={CONFIG}", "--node-name", "a1")
    wait_until(
        "the agent has joined", lambda: {"a": "1", "b": "2"}.items() <= node_labels(server).get("a1", {}).items()
    )

    _, _, token_id, secret = token.split(".")
    listed = server.skiff("token", "list", "-o", "json").stdout
    assert [(entry["role"], entry["expired"]) for entry in json.loads(listed) if entry["id"] == token_id] == [
        ("agent", False)
    ]
    assert secret not in listed
    server.skiff("token", "delete", token)
    assert token_id not in server.skiff("token", "list").stdout
    assert "no such token" in server.skiff("token", "delete", token_id, check=False).stderr
    late = agent.skiff("agent", "--config", CONFIG, "--node-name", "late", "--data-dir", "/var/lib/late", check=False)
    assert late.returncode != 0 and "token" in late.stderr


def test_a_wrong_file_changes_nothing(bench):
    machine = bench.boot("s1")
    (machine.var_lib / "config.yaml").write_text("name: s1\ndatadir: /var/lib/other\n")
    failed = machine.skiff("server", "--config", CONFIG, check=False)
    assert failed.returncode != 0
    assert f"{CONFIG}: line 2: datadir: unknown key; the nearest valid one is `data-dir`" in failed.stderr
    assert "missing.yaml" in machine.skiff("server", "--config", "/missing.yaml", check=False).stderr
    assert machine.skiff("server", "--config", CONFIG, "--help").returncode == 0
    assert not machine.data_dir.exists()


def test_bash_completes_commands(bench):
    script = f"source <({BINARY} completion bash); COMP_WORDS=(skiff tok) COMP_CWORD=1; _skiff skiff tok skiff; echo $COMPREPLY"
    assert bench.run("bash", "-c", script).stdout == "token\n"
