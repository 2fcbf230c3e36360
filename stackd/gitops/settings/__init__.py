"""`.stackd.yaml`, the settings of a repository."""
