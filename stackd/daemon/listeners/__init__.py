"""The daemon's HTTP listeners: the dashboard, the Docker-compatible API, Prometheus metrics and webhooks."""
