x-stackd:
  defaults: "1.2"
  executor: auto

services:
  worker:
    image: python:3-alpine
    command: [sh, -c, "trap exit TERM; echo waiting for mail; while sleep 1; do :; done"]
