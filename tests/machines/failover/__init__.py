"""Lost machines, partitions, slow disks and wrong clocks."""
