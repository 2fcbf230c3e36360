"""Copies a container's databases and uploads into a volume or host folder that a release adds, once (design/volumes)."""
