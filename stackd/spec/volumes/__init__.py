"""What a service's mounts refer to and hold."""
