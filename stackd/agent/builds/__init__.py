"""The node's side of a source's builder (design/builds). Only `requests` is loaded on a node that never builds."""
