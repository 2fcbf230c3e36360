"""Commands for the ingress proxies, their certificates and their host names."""
