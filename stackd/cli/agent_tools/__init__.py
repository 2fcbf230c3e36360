"""The tools of `stackd mcp`. Each call runs one command that only reads, in a process of its own, and returns its JSON."""
