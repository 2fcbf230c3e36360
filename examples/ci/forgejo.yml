# Forgejo Actions: copy this file to .forgejo/workflows/stackd.yml. README.md shows how to create the contexts in ci/.
# The runner's image needs Node.js, git, curl, pipx and the Docker CLI. The secret REGISTRY_TOKEN needs the scope write:package.
# If the image has no Python 3.14, uv downloads it.
name: stackd

on:
  push:
    branches: [main]
  pull_request:
    types: [opened, reopened, synchronize, closed]

env:
  UV_TOOL_BIN_DIR: /usr/local/bin
  STACKD_PACKAGE: git+https://git.example.org/stackd.git@v2.1.0
  IMAGE: git.example.org/example/shop
  TAG: ${{ github.sha }}
  NUMBER: ${{ github.event.pull_request.number || 0 }}

concurrency:
  group: stackd-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: false

jobs:
  validate:
    if: github.event.action != 'closed'
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: pipx run uv tool install --python 3.14 "$STACKD_PACKAGE"
      - run: stackd validate --git -f shop

  build:
    needs: validate
    # A pull request from a fork gets no OIDC token, and no secrets.
    if: github.event_name == 'push' || github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    env:
      REGISTRY_USER: ${{ github.repository_owner }}
      REGISTRY_PASSWORD: ${{ secrets.REGISTRY_TOKEN }}
    steps:
      - uses: actions/checkout@v4
      - run: echo "$REGISTRY_PASSWORD" | docker login --username "$REGISTRY_USER" --password-stdin "${IMAGE%%/*}"
      - run: docker build --tag "$IMAGE:$TAG" .
      - run: docker push "$IMAGE:$TAG"

  preview:
    needs: build
    if: github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    enable-openid-connect: true
    env:
      STACKD_CONTEXT: ci/preview.json
      FORGE_TOKEN: ${{ github.token }}
      HEAD: ${{ github.event.pull_request.head.sha }}
    steps:
      - uses: actions/checkout@v4
      - run: pipx run uv tool install --python 3.14 "$STACKD_PACKAGE"
      - run: stackd image set -f shop "$IMAGE:$TAG"
      - run: stackd apply -f shop --environment preview -p "shop-pr-$NUMBER" --preview 3d --yes
      - name: Link the preview on the pull request
        run: |
          curl --fail --silent --show-error --header "Authorization: token $FORGE_TOKEN" \
            --header "Content-Type: application/json" --data @- "$GITHUB_API_URL/repos/$GITHUB_REPOSITORY/statuses/$HEAD" <<EOF
          {"state": "success", "context": "preview", "target_url": "https://pr-$NUMBER.preview.example.com"}
          EOF

  remove-preview:
    if: github.event.action == 'closed' && github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    enable-openid-connect: true
    env:
      STACKD_CONTEXT: ci/preview.json
    steps:
      - uses: actions/checkout@v4
      - run: pipx run uv tool install --python 3.14 "$STACKD_PACKAGE"
      - run: |
          stacks=$(stackd stack ls -o name)
          if echo "$stacks" | grep -qx "shop-pr-$NUMBER"; then stackd stack rm --yes "shop-pr-$NUMBER"; fi

  deploy:
    needs: build
    if: github.event_name == 'push'
    runs-on: ubuntu-latest
    enable-openid-connect: true
    env:
      STACKD_CONTEXT: ci/deploy.json
    steps:
      - uses: actions/checkout@v4
      - run: pipx run uv tool install --python 3.14 "$STACKD_PACKAGE"
      - run: stackd image set -f shop "$IMAGE:$TAG" --commit --push --branch main --message "Deploy $TAG [skip ci]"
      - run: stackd sync staging --wait --commit "$(git rev-parse HEAD)"
      # Exit code 3 means that the commit has passed staging, and waits for `stackd approve production`.
      - run: stackd sync production --wait --commit "$(git rev-parse HEAD)" || [ $? -eq 3 ]
