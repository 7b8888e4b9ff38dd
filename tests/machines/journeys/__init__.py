"""One test for each promise of the README, as a user would go through it."""
