"""Content-addressed storage (by SHA-256) for data too large for the Raft log: files referenced by stack files, and images."""
