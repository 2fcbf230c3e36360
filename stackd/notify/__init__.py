"""Telling people and forges what has become of a source: messages, the services that carry them, statuses of commits."""
