"""The DNS keeper: a helper process that answers the DNS queries of Docker containers while the stackd daemon is down.

There is one per data directory, because containers have no task monitor to hold their sockets. It imports only lightweight
modules.
"""
