name: Gate

on:
  push:
    branches: ['**']
  pull_request:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.ref != 'refs/heads/main' }}

env:
  CARGO_TARGET_DIR: ${{ github.workspace }}/target

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: ./.github/actions/prepare
        with:
          cache: gate

      - run: .ci/run

      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: test-logs
          path: target/test-logs
          retention-days: 14
