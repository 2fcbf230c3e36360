"""Sets up servers through the user's `ssh`, for `launch`, `cluster init --server`, `node add` and `node upgrade`."""
