"""Applies each new file of the folder `migrations`, before a new version of the site starts."""

from pathlib import Path

from database import query

applied = query("create table if not exists migrations (name text primary key); select name from migrations")

for path in sorted(Path("migrations").glob("*.sql")):
    if [path.stem] not in applied:
        query(f"insert into migrations values ('{path.stem}'); {path.read_text()}")
        print("applied", path.stem)
