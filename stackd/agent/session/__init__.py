"""The agent's side of its sessions with the leader: the connection, heartbeats, and the handling of each message."""
