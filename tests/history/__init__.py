"""Replay the git history of an operations repository on a real cluster, with stand-in images."""
