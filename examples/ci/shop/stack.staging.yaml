# Laid over stack.yaml by the source `staging`.
services:
  web:
    x-stackd:
      route: !override staging.shop.example.com:8080
