"""Machines, clusters and clients that the tests and the benchmarks share."""
