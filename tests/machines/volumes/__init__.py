"""Local volumes: moves, deletion and missing data."""
