"""Resolves a stack document to the typed `StackSpec` that the rest of stackd uses."""
