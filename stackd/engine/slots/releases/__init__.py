"""The evidence about a new version, and the retention of earlier ones."""
