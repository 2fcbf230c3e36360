"""A node's local image store. Images are read from archives and registries, and unpacked into one directory per layer. This
package doesn't run them. It has its own registry client, because a library such as oras would still leave mirrors and
resumed downloads to it.
"""
