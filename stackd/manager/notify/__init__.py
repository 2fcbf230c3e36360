"""Notifications about git sources and deployments, sent to users and as commit statuses to git forges."""
