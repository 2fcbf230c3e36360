"""What a new version has shown so far, and what is retained of earlier ones."""
