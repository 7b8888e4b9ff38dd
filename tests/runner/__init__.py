"""The part of tests/run that runs as root: it starts nextest, pytest and the demo in stages, and sums their results."""
