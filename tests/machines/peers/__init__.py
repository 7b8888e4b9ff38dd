"""The parts of benchmark_peers.py, which runs the same jobs on Skiff, Docker Swarm and Kubernetes."""
