"""Git sources: what they own, what they have yet to deploy, and what may be promoted between them."""
