"""The dispatcher: agent sessions, task assignments, node liveness and requests to agents."""
