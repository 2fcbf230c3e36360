"""The health path of an entry node (design/routes).

checker  the process that probes other nodes and tells the proxy when to fail the path; it outlives the daemon
process  gives the checker its orders, and keeps it running
"""
