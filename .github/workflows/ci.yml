# Runs what must pass before a change lands. `.ci/run` says what that is, and installs what the tests need.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # Debian packages Chromium, which Ubuntu has only as a snap.
      image: python:3.14-bookworm
      # Some tests make network namespaces and mount small disks. The init process reaps the children of killed nodes.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests run earlier releases from the history
          persist-credentials: false
      - name: Let root read the history of a checkout that another user owns
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4 # for the linter of the Dockerfile
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2 # for Helm and Docker Compose
      - run: .ci/run
