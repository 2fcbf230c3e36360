"""The DNS keeper: a helper process that answers the DNS queries of Docker containers while the stackd daemon is down.

There is one per daemon, because Docker containers have no per-task stackd process to keep their sockets open. It imports only
lightweight modules.
"""
