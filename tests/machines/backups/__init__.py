"""Backups and restores of the cluster and of volumes."""
