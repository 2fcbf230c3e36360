"""Rehearsals: isolated, temporary copies of stacks that run on their latest backups (design/volumes)."""
