"""Migration from Docker Compose and Swarm: `stackd import`, `stackd stack hand-back` and the `--in-place` option."""
