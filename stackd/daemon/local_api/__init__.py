"""Handlers of the RPC calls that act only on the local node, such as joining a cluster or managing its images. They are served
only on its Unix socket.
"""
