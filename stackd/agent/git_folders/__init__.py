"""The directories from git that tasks mount: how a commit's files get into a volume, and their mount points. Blocks."""
