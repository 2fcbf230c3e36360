"""The sources and contents of a service's mounts."""
