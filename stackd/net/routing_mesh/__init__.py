"""The routing mesh, which forwards published ports to tasks on other nodes.

desired_state   the mesh ports, and the hosts that have their tasks
rules           nftables rules that pick a host and mark the connection
members         the filter that limits VXLAN to the cluster's nodes
routes          the VXLAN device and the policy routes through it
reconciler      keeps the kernel in sync with the desired state
"""
