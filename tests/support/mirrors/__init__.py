"""A model of DRBD (`kernel`), and the exhaustive search of the mirrors' rules on it (`world`, `search`)."""
