"""The git repositories and directories that the cluster deploys from: RPC handlers that manage them, approvals and deploy time
windows, and deployment of their commits.
"""
