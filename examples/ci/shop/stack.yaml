services:
  web:
    image: registry.example.com/example/shop:first
    init: true
    deploy:
      update_config: {monitor: 2s}
    x-stackd:
      route: shop.example.com:8080
