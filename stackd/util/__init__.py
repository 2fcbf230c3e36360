"""I/O helpers that several packages share. They know nothing about clusters, and import only `stackd.base`."""
