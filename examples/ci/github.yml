# GitHub Actions: copy this file to .github/workflows/stackd.yml. README.md shows how to create the contexts in ci/.
name: stackd

on:
  push:
    branches: [main]
  pull_request:
    types: [opened, reopened, synchronize, closed]

env:
  STACKD_PACKAGE: git+https://git.example.org/stackd.git
  IMAGE: ghcr.io/example/shop
  TAG: ${{ github.sha }}
  NUMBER: ${{ github.event.pull_request.number || 0 }}

permissions:
  contents: read

concurrency: stackd-${{ github.event.pull_request.number || 'main' }}

jobs:
  validate:
    if: github.event.action != 'closed'
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: pipx install "$STACKD_PACKAGE"
      - run: stackd validate -f shop -o github
      - run: stackd validate -f shop --environment preview -o github

  build:
    needs: validate
    # A pull request from a fork gets no OIDC token, and may not push images.
    if: github.event_name == 'push' || github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    permissions: {contents: read, packages: write}
    env:
      REGISTRY_USER: ${{ github.actor }}
      REGISTRY_PASSWORD: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - run: echo "$REGISTRY_PASSWORD" | docker login --username "$REGISTRY_USER" --password-stdin "${IMAGE%%/*}"
      - run: docker build --tag "$IMAGE:$TAG" .
      - run: docker push "$IMAGE:$TAG"

  plan:
    needs: build
    if: github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    permissions: {contents: read, id-token: write}
    env:
      STACKD_CONTEXT: ci/plan.json
    steps:
      - uses: actions/checkout@v4
      - run: pipx install "$STACKD_PACKAGE"
      - run: stackd plan -f shop -o markdown >> "$GITHUB_STEP_SUMMARY"

  preview:
    needs: build
    if: github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    permissions: {contents: read, id-token: write}
    env:
      STACKD_CONTEXT: ci/preview.json
    steps:
      - uses: actions/checkout@v4
      - run: pipx install "$STACKD_PACKAGE"
      - run: stackd apply -f shop --environment preview -p "shop-pr-$NUMBER" --preview 3d --yes >> "$GITHUB_STEP_SUMMARY"

  remove-preview:
    if: github.event.action == 'closed' && github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    permissions: {contents: read, id-token: write}
    env:
      STACKD_CONTEXT: ci/preview.json
    steps:
      - uses: actions/checkout@v4
      - run: pipx install "$STACKD_PACKAGE"
      - run: |
          stacks=$(stackd stack ls -o name)
          if echo "$stacks" | grep -qx "shop-pr-$NUMBER"; then stackd stack rm --yes "shop-pr-$NUMBER"; fi

  deploy:
    needs: build
    if: github.event_name == 'push'
    runs-on: ubuntu-latest
    permissions: {contents: read, id-token: write}
    env:
      STACKD_CONTEXT: ci/deploy.json
    steps:
      - uses: actions/checkout@v4
      - run: pipx install "$STACKD_PACKAGE"
      - run: stackd apply -f shop --on-failure revert --yes
