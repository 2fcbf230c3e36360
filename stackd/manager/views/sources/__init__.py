"""Git sources: the state of their commits, and what they wait for."""
