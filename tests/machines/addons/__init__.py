"""Third-party programs that manage a cluster from outside."""
