"""HTTP ingress: the desired state of an ingress node, the HAProxy process that serves it, and ACME certificate issuance."""
