"""The dashboard: its local port, and its pages in a browser."""
