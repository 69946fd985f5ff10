name: change
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The cluster tests need Debian 12, and start their own Docker engine.
    container:
      image: rust:1.100-bookworm
      options: --privileged --volume /var/lib/docker
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run
