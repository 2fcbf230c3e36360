"""The leader's decisions about mirrored volumes. `rules` has all that the guarantees rest on; start there.

`stage` is the engine's entry. It asks `wishes` which nodes and size a mirror should have, and `orders` stores what `rules`
makes of that. `contents` moves volumes into and out of mirrors, and `disputes` handles a record that may be outdated.
"""
