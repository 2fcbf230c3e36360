"""Deployment of stacks: `stackd apply` and `stackd plan`, diff and rollback of past deployments, image tag resolution, SOPS
secrets, and storing the specs, configs and secrets that a deployment needs.
"""
