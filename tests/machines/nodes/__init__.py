"""The agent, its containers and their host."""
