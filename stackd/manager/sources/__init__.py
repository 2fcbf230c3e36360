"""GitOps sources on the manager: their RPC handlers, approvals and windows, and deployment of their commits."""
