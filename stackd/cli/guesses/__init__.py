"""Translates a command line in the style of Compose, docker or kubectl into the stackd command that does the same."""
