"""A userspace TCP and UDP proxy for published ports, used where nftables can't forward them.

  server        the process and its control protocol
  shared_port   one published port
  targets       the tasks behind a port
  streams       one TCP connection
  datagrams     the clients of one UDP port
  sockets       binding and accepting
  loop          the epoll loop and its resource limits

Tasks see the host's address instead of the client's. A host may run many relays, so these modules avoid imports that cost
memory.
"""
