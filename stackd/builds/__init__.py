"""Building images with Docker's BuildKit: a commit's files, the folder that holds them, and the build itself.

See design/builds.
"""
