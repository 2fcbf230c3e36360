# GitLab CI: copy this file to .gitlab-ci.yml. README.md shows how to create the contexts in ci/.
workflow:
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH

stages: [validate, build, deploy]

variables:
  STACKD_PACKAGE: git+https://git.example.org/stackd.git@v2.1.0
  STACKD_AUDIENCE: the-audience-in-your-contexts
  IMAGE: $CI_REGISTRY_IMAGE
  TAG: $CI_COMMIT_SHA
  NUMBER: $CI_MERGE_REQUEST_IID

.client:
  image: python:3.14
  before_script:
    - pip install "$STACKD_PACKAGE"

.login:
  extends: .client
  stage: deploy
  id_tokens:
    STACKD_ID_TOKEN: {aud: $STACKD_AUDIENCE}

validate:
  extends: .client
  stage: validate
  script:
    - stackd validate --git -f shop

build:
  stage: build
  image: docker:28
  services: ["docker:28-dind"]
  script:
    - echo "$CI_REGISTRY_PASSWORD" | docker login --username "$CI_REGISTRY_USER" --password-stdin "$CI_REGISTRY"
    - docker build --tag "$IMAGE:$TAG" .
    - docker push "$IMAGE:$TAG"

preview:
  extends: .login
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
  resource_group: preview-$CI_MERGE_REQUEST_IID
  variables:
    STACKD_CONTEXT: ci/preview.json
  script:
    - stackd image set -f shop "$IMAGE:$TAG"
    - stackd apply -f shop --environment preview -p "shop-pr-$NUMBER" --preview 3d --yes
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    url: https://pr-$CI_MERGE_REQUEST_IID.preview.example.com
    on_stop: remove-preview
    auto_stop_in: 3 days

remove-preview:
  extends: .login
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
      when: manual
      allow_failure: true
  resource_group: preview-$CI_MERGE_REQUEST_IID
  variables:
    STACKD_CONTEXT: ci/preview.json
  script:
    - stacks=$(stackd stack ls -o name)
    - if echo "$stacks" | grep -qx "shop-pr-$NUMBER"; then stackd stack rm --yes "shop-pr-$NUMBER"; fi
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    action: stop

deploy:
  extends: .login
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  variables:
    STACKD_CONTEXT: ci/deploy.json
  script:
    - stackd image set -f shop "$IMAGE:$TAG" --commit --push --branch "$CI_DEFAULT_BRANCH" --message "Deploy $TAG [skip ci]"
    - stackd sync staging --wait --commit "$(git rev-parse HEAD)"
    # Exit code 3 means that the commit has passed staging, and waits for `stackd approve production`.
    - stackd sync production --wait --commit "$(git rev-parse HEAD)" || [ $? -eq 3 ]
  environment:
    name: staging
    url: https://staging.shop.example.com
