"""The `build` sections of services, their secrets and their Dockerfiles."""
