"""Messages on the stream between a manager's dispatcher and a node's agent."""
