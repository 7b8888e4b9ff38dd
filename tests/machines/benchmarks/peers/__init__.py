"""The parts of jobs.py, which runs the same jobs on Skiff, Docker Swarm and Kubernetes."""
