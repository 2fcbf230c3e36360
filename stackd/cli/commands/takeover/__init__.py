"""Migration from Docker Compose and Swarm: `stackd import`, `stackd release` and the `--in-place` option."""
