"""Plain keys: the service keys that each become one field of a task's spec and one field of Docker's container.

`table` declares each of them once, `key` defines the columns, and `kinds` the types of values. `docker` maps them to and from
Docker's container JSON. See design/stack-files.
"""
