"""The web dashboard: its HTTP server, sessions and static files. It is served by `stackd ui`, or by a manager with
`--ui-addr`.
"""
