"""The node's side of a source's builder (design/074). Only `requests` is loaded on a node that never builds."""
