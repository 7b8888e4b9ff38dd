"""Replicated storage on Ceph."""
