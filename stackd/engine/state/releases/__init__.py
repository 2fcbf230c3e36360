"""The releases of stacks: their content, their history, and the holds on those that were rolled back."""
