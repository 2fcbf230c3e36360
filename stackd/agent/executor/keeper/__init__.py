"""The DNS keeper: one process per data directory that holds the DNS sockets of Docker containers, which have no monitor.

It serves their queries while the daemon is down, and imports only lightweight modules.
"""
