"""Keeps an upgrade of stackd from changing a source's stacks by itself (design/sources). No I/O.

A new release may read the same files differently, and may accept what the previous one refused. So its first poll records
what the previous release has made of the files, and later polls deploy only what a commit has changed since.

- `baseline`: that record, and how commits and `sync --reread` shrink it.
- `first_poll`: works it out from the stored state and the commits that the previous release has read.
- `effects`: what it means for one commit.
"""
