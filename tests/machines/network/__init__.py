"""The pod network, DNS and Ingress."""
