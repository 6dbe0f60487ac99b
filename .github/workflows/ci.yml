# This workflow was only linted, with actionlint. It has never run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests need root, namespaces and Debian's packages.
    container:
      image: python:3.15-bookworm
      options: --privileged --init
    strategy:
      fail-fast: false
      matrix:
        parts: [docs lint, test-bare, test-slow, test-secure test-no-core]
    steps:
      - run: apt-get update && apt-get install --yes git make python3
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the tests run the previous release
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: .ci/run ${{ matrix.parts }}
