"""The data in volumes and host folders: which mounts have some, where its copies are, and how it is backed up."""
