"""HTTP routes and their rules, as stack files and the labels for Traefik and caddy-docker-proxy describe them.

Each reader yields `router.Router`s. A router may name middlewares that are defined elsewhere in the cluster, so the manager
completes it (`manager.ingress.resolve`).
"""
