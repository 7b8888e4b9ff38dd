"""Runs `skiff alerts`, provokes an alert, and reads the messages that a receiver has recorded."""

import re

from harness.bench import BINARY, wait_until, web_pod, workload
from harness.receiver import SECRET


def alerts(cluster, *arguments, kubeconfig=None, **options):
    done = cluster.bench.run(BINARY, "alerts", *arguments, "--kubeconfig", kubeconfig or cluster.kubeconfig, **options)
    assert SECRET not in done.stdout + done.stderr
    return done


def history(receiver):
    """The status and the subject of each message. A bench's backups and disks are not the subject here."""
    messages = [one for one in receiver.messages() if not re.search("Back|DiskF", one["kind"])]
    return [(one["status"], one["subject"]["name"] or one["kind"]) for one in messages]


def wait_for(receiver, status, subject, timeout=120):
    wait_until(f"{subject} is {status}", lambda: (status, subject) in history(receiver), timeout, pause=0.5)


def crashing(name):
    pod = web_pod()
    pod["containers"][0]["command"] = ["sh", "-c", "echo '<!channel> @here https://evil.test *now*'; exit 1"]
    pod["containers"][0]["terminationMessagePolicy"] = "FallbackToLogsOnError"
    return workload("Deployment", name, pod)
