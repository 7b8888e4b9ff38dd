"""Installing and configuring a cluster, and changing its members."""
