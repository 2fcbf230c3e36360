# Laid over stack.yaml by `--environment preview`.
services:
  web:
    x-stackd:
      route: !override pr-${NUMBER:-0}.preview.example.com:8080
