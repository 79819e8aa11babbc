name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: python:bookworm # its Python only installs uv, which gets that of .python-version
      # Tests make network namespaces, and wait until killed processes have been reaped.
      options: --privileged --init --shm-size 2g
    strategy:
      fail-fast: false
      matrix:
        target: >-
          ${{ fromJSON(
            (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch')
            && '["test-install", "demo"]'
            || '["test", "test-rest", "test-extended", "test-install", "test-ray"]'
          ) }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: make check ${{ matrix.target }}
        run: .ci/run "$TARGET"
        env:
          TARGET: ${{ matrix.target }}
          UV_TORCH_BACKEND: cpu # a runner has 14 GB of disk
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: ${{ matrix.target }}
          path: build/test-reports
          if-no-files-found: ignore

  # What a new user types first, on Apple silicon and on Linux for arm64.
  first-commands:
    name: make demo test on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-latest, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      # With CI set, a test would fail where it skips for a call of Linux or for a tool that .ci/run installs.
      - run: env -u CI make --keep-going demo test
        env:
          PYTEST_ADDOPTS: --hypothesis-seed=0
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: ${{ matrix.runner }}
          path: |
            build/test-reports
            runs/demo/logs
          if-no-files-found: ignore
