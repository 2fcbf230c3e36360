"""The rules by which Docker Compose reads a file differently from `docker stack deploy`."""
