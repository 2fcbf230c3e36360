"""The page that people keep open, served on their own machine: `stackd ui`."""
