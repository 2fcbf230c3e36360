"""The workflow of `stackd apply`, without a terminal. An import contract keeps click and rich out, also indirectly.

`preparation` reads and builds the stacks, and `workflow` deploys them. `interfaces` has what they need from the caller.
"""
