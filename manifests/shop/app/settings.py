"""The settings that the site, the worker and the nightly job share."""

import os
from pathlib import Path

TITLE = "Print shop"
SECRET_KEY = os.environ["SECRET_KEY"].encode()
DB_PASSWORD = Path("/run/secrets/db_password").read_text().strip()
UPLOADS = Path("/uploads")
