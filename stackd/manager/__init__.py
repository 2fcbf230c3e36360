"""The manager: a single loop (`Writer`) makes all changes to the cluster state, the dispatcher serves the nodes' agents, and
RPC handlers serve clients.
"""
