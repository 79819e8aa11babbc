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
    timeout-minutes: ${{ matrix.target == 'test-slow' && 360 || 90 }}
    container:
      image: python:3.11-bookworm
      # Tests make network namespaces, and wait until killed processes have been reaped.
      options: --privileged --init --shm-size 2g
    strategy:
      fail-fast: false
      matrix:
        target: >-
          ${{ fromJSON(
            (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch')
            && '["test-slow", "test-install-all", "demo"]'
            || '["test", "test-rest", "test-install", "test-ray"]'
          ) }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: make check ${{ matrix.target }}
        run: .ci/run "$TARGET"
        env:
          TARGET: ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.target }}
          path: build/test-reports
          if-no-files-found: ignore
