"""GitOps commands: `stackd source`, `status`, `sync`, `approve`, `history`, `diff` and `rollback`."""
