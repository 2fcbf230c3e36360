"""HTTP ingress on the manager: the route table for ingress nodes, and TLS certificates for host names."""
