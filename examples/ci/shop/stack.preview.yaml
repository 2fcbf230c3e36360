# Laid over stack.yaml by `--environment preview`.
services:
  web:
    x-stackd:
      route: !override pr-${NUMBER:?set NUMBER to the pull request's number}.preview.example.com:8080
