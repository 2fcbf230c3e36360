"""Generates stack files and migration notes from existing Swarm stacks and Compose projects.

This package does no I/O. The caller queries Docker Engine and decides what to do with the files.
"""
