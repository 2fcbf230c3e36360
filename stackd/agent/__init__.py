"""The node agent: it runs the tasks that the manager assigns to this node, and reports their status."""
