"""Waiting for changes to take effect: rollout progress, rollout results and polling."""
