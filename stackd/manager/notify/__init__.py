"""Notifications about sources and deployments, sent to users and as commit statuses to git forges."""
