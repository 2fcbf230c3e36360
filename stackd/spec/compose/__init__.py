"""Where Docker Compose reads a file differently from `docker stack deploy`."""
