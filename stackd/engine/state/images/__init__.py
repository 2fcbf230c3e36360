"""Built and pushed images: which of them run, which builds are retried, and what may be deleted."""
