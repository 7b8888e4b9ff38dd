"""Logs, support bundles, task states and the timeline."""
