"""Raft consensus on a log of opaque byte strings, built on pysyncobj. This package knows nothing about services or tasks."""
