"""The API server, its users and its clients."""
