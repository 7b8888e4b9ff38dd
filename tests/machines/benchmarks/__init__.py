"""Measurements on test machines. `tests/machines/benchmark NAME` runs one."""
