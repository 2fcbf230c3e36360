"""Publishing a port of the host to tasks. Each mechanism serves a different kind of host, task or phase.

| mechanism                       | module              | used when                                                           |
|---------------------------------|---------------------|---------------------------------------------------------------------|
| nftables DNAT to our bridge     | `rules`             | a process task publishes on IPv4, and the host has nftables         |
| userspace relay                 | `relay_client`      | the host has no nftables, or the address is IPv6; also for local    |
|                                 |                     | clients of a port that Docker containers share                      |
| nftables DNAT to Docker         | `docker_dnat`       | containers share a port, and the client is on another machine       |
| routing mesh                    | `net.routing_mesh`  | the port is in ingress mode, and tasks run on other nodes           |
| redirect to another local port  | `swarm_redirect`    | Docker Swarm still holds the port during a migration                |

`backend` chooses between nftables and the relay. `sharing` tracks which endpoints hold a port and accept new connections.
"""
