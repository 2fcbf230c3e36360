"""The leader's decisions about mirrored volumes. `rules` has all that the guarantees rest on; start there."""
