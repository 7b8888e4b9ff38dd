"""Measures the file of each new order."""

import signal
import sys
import time

from database import query
from settings import UPLOADS

signal.signal(signal.SIGTERM, lambda *_: sys.exit())

while True:
    for (name,) in query("select name from orders where bytes is null"):
        query(f"update orders set bytes = {(UPLOADS / name).stat().st_size} where name = '{name}'")
        print("measured", name)
    time.sleep(1)
