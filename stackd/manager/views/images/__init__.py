"""Image tags, local builds and pushed images."""
