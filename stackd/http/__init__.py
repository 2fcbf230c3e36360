"""HTTP/1.1 server for all of the daemon's listeners, and a minimal client.

  messages       request and response types for handlers
  routes         dispatch by method and path
  connection     sans-I/O state of one connection; the adapter for h11
  tls            sans-I/O TLS
  stream         one client connection, as an asyncio protocol
  splice         socket-to-socket copying in the kernel
  server         listeners and the connection lifecycle
  client         minimal asynchronous HTTP client

This package knows nothing about the content served or about authorization. It exists because Docker's streams need
half-closed TLS connections, which asyncio's TLS, and so aiohttp, lacks.
"""
