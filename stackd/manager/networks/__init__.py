"""Network state sent to nodes: overlay endpoints, the routing mesh, attached containers and connection draining."""
