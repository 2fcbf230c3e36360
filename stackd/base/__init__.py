"""Basic types shared by every layer. Nothing in this package reads a clock, logs or does I/O."""
