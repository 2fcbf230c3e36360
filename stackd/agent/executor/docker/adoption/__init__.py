"""Takes over running workloads in place: containers from Docker Compose, and services from Docker Swarm."""
