"""HTTP routes and their rules, as stack files and the labels for Traefik and caddy-docker-proxy describe them.

Each reader yields `router.Router`s. A router may name middlewares that are defined elsewhere in the cluster, so the manager
completes it (`manager.ingress.resolve`).

The owner of a host name depends only on these readers, so a middleware that appears later can't claim a name unchecked.
"""
