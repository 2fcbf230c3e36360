"""GitOps sources: read a directory or git repository as a snapshot, decide what to deploy and prune, and submit it."""
