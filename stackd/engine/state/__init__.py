"""The cluster state: stored records, their tables and indexes, and the draft that a decision writes to."""
