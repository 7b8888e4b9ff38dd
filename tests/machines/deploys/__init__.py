"""Deploys of manifests and of Compose projects."""
