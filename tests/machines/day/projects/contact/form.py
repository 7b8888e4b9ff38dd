"""A contact form as a WSGI application. A POST appends a message to a file."""

from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

MESSAGES = Path("/data/messages")


def application(request: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
    if request["REQUEST_METHOD"] == "POST":
        (text,) = parse_qs(request["wsgi.input"].read().decode())["text"]
        with MESSAGES.open("a") as messages:
            messages.write(f"{text}\n")
        body = b"saved"
    else:
        body = b"<h1>Contact</h1>"

    start_response("200 OK", [("Content-Type", "text/html"), ("Content-Length", str(len(body)))])
    return [body]
