"""The tasks of nodes that are drained, silent or down."""
