"""Notifications about GitOps deployments: message formatting, delivery to webhooks and chat services, and commit statuses on
git forges.
"""
