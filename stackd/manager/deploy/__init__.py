"""Deployment of stacks: apply, plan, revisions, image tag resolution, SOPS secrets and content staging."""
