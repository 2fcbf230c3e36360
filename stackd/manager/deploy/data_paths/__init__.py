"""Finds the paths at which a deployment would give a service empty storage in place of its data (design/volumes).

`inspector` asks the nodes. The other modules are pure: `replicas` lists what changes, `layout` says where a path leads,
`redirects` compares two layouts, and `messages` describes the result.
"""
