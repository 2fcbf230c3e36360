"""GitOps: reads stack files from a git repository or directory (a "source"), decides which stacks to deploy and prune, and
submits them to the cluster.
"""
