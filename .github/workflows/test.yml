name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 6,0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
        python: ["3.11", "3.14"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some tests run the code of earlier releases
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: requirements.lock
      - run: scripts/test

  everything:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    container:
      image: buildpack-deps:bookworm
      options: --privileged --init # for namespaces and loop mounts
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --system safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache/restore@v4
        with:
          path: build/passed-tests.txt
          key: passed-${{ github.run_id }}
          restore-keys: passed-
      # A run that reaches its end, also a red one, empties the record and so begins the next round.
      - run: |
          .ci/run --all || status=$?
          if [ "${status:-0}" -le 1 ]; then : > build/passed-tests.txt; fi
          exit "${status:-0}"
        timeout-minutes: 345 # the next run continues
      - uses: actions/cache/save@v4
        if: always()
        with:
          path: build/passed-tests.txt
          key: passed-${{ github.run_id }}-${{ github.run_attempt }}

  site:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: scripts/docs
      - uses: actions/upload-artifact@v4
        with:
          name: manual
          path: build/site
