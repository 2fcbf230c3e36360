"""The workflow of `stackd apply`, without a terminal. An import contract keeps click and rich out, also indirectly.

`workflow` has the steps and their order, and `interfaces` what they need from the caller.
"""
