"""The cluster state: stored records, their tables and indexes, and the uncommitted changes (the draft) that the engine makes
before they are proposed to Raft.
"""
