"""HTTP/1.1 for whatever the daemon offers by it: one server, and a table of routes for each listener.

messages       requests and answers as handlers see them
routes         which handler a request is for
conversation   the requests of one connection, as bytes; the door to h11
tls            TLS as bytes
stream         one connection: asyncio's transport
splice         from one connection to another, by the kernel
server         listeners, and the life of a connection

It knows nothing of what is served, nor who may ask for it.
"""
