"""The cluster state: stored records, their tables and indexes, and the uncommitted draft that an engine step writes to."""
