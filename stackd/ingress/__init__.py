"""Host names on entry nodes: what they are told, and the proxy that takes the requests."""
