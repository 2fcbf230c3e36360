"""Embedded DNS for tasks. Each task queries 127.0.0.11 in its own network namespace, and the agent responds.

message       the DNS wire format
table         the names and addresses on each network
precedence    chooses between the stacks that answer to one name
resolver      builds a response from a query and the tables
sockets       the sockets in a task's namespace
server        serves those sockets in the agent's event loop
upstream      forwards all other queries to external resolvers
table_files   saves the tables to disk for the fallback
fallback      responds while the daemon is down
"""
