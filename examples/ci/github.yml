# GitHub Actions: copy this file to .github/workflows/stackd.yml. README.md shows how to create the contexts in ci/.
name: stackd

on:
  push:
    branches: [main]
  pull_request:
    types: [opened, reopened, synchronize, closed]

env:
  STACKD_PACKAGE: git+https://git.example.org/stackd.git@v2.1.0
  IMAGE: ghcr.io/example/shop
  TAG: ${{ github.sha }}
  NUMBER: ${{ github.event.pull_request.number || 0 }}

permissions:
  contents: read

concurrency: stackd-${{ github.event.pull_request.number || github.sha }}

jobs:
  validate:
    if: github.event.action != 'closed'
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v6
        with: {python-version: "3.14"}
      - run: pipx install --python python3.14 "$STACKD_PACKAGE"
      - run: stackd validate --git -f shop -o github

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

  preview:
    needs: build
    if: github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    permissions: {contents: read, id-token: write, statuses: write}
    env:
      STACKD_CONTEXT: ci/preview.json
      FORGE_TOKEN: ${{ github.token }}
      HEAD: ${{ github.event.pull_request.head.sha }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v6
        with: {python-version: "3.14"}
      - run: pipx install --python python3.14 "$STACKD_PACKAGE"
      - run: stackd image set -f shop "$IMAGE:$TAG"
      - run: stackd apply -f shop --environment preview -p "shop-pr-$NUMBER" --preview 3d --yes >> "$GITHUB_STEP_SUMMARY"
      - name: Link the preview on the pull request
        run: |
          curl --fail --silent --show-error --header "Authorization: token $FORGE_TOKEN" \
            --header "Content-Type: application/json" --data @- "$GITHUB_API_URL/repos/$GITHUB_REPOSITORY/statuses/$HEAD" <<EOF
          {"state": "success", "context": "preview", "target_url": "https://pr-$NUMBER.preview.example.com"}
          EOF

  remove-preview:
    if: github.event.action == 'closed' && github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    permissions: {contents: read, id-token: write}
    env:
      STACKD_CONTEXT: ci/preview.json
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v6
        with: {python-version: "3.14"}
      - run: pipx install --python python3.14 "$STACKD_PACKAGE"
      - run: |
          stacks=$(stackd stack ls -o name)
          if echo "$stacks" | grep -qx "shop-pr-$NUMBER"; then stackd stack rm --yes "shop-pr-$NUMBER"; fi

  deploy:
    needs: build
    if: github.event_name == 'push'
    runs-on: ubuntu-latest
    permissions: {contents: write, id-token: write}
    env:
      STACKD_CONTEXT: ci/deploy.json
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v6
        with: {python-version: "3.14"}
      - run: pipx install --python python3.14 "$STACKD_PACKAGE"
      - run: stackd image set -f shop "$IMAGE:$TAG" --commit --push --branch main --message "Deploy $TAG [skip ci]"
      - run: stackd sync staging --wait --commit "$(git rev-parse HEAD)"
      # Exit code 3 means that the commit has passed staging, and waits for `stackd approve production`.
      - run: stackd sync production --wait --commit "$(git rev-parse HEAD)" || [ $? -eq 3 ]
