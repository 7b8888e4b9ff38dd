"""Upgrades, rollbacks, and compatibility with earlier releases."""
