"""Runs in a virtual machine: executes the shell scripts that arrive on its control port, one JSON object per line."""

import json
import subprocess
import time

with open("/dev/virtio-ports/control", "r+b", buffering=0) as port:
    requests, responses = open(port.fileno(), "rb", closefd=False), open(port.fileno(), "wb", closefd=False)  # noqa: SIM115
    while True:
        try:
            request = json.loads(requests.readline())
        except ValueError:  # The host is not connected yet, or a reboot cut the line short.
            time.sleep(0.2)
            continue
        command = ["timeout", str(request["timeout"]), "bash", "-euo", "pipefail", "-c", request["script"]]
        done = subprocess.run(command, input=request["input"], capture_output=True, text=True, check=False)
        response = {"id": request["id"], "returncode": done.returncode, "stdout": done.stdout, "stderr": done.stderr}
        responses.write(json.dumps(response).encode() + b"\n")
        responses.flush()
