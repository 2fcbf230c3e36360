"""The HTTP server side of the Docker-compatible API: routes each request to the cluster or to the local Docker Engine."""
