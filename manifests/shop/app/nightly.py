"""Prints a report of the orders."""

from database import query
from settings import TITLE

[[count, size]] = query("select count(*), coalesce(sum(bytes), 0) from orders")
print(f"{TITLE}: {count} orders with {size} bytes")
