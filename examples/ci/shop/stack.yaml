services:
  web:
    image: ${IMAGE:?set IMAGE to the image's repository}:${TAG:?set TAG to the image's tag}
    init: true
    deploy:
      update_config: {order: start-first, monitor: 2s}
    x-stackd:
      route: shop.example.com:8080
