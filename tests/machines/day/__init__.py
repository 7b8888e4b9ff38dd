"""An ordinary day in production. docs/internals/day.md describes the parts, and how to extend them."""
