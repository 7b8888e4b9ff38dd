name: Long suite

on:
  schedule:
    - cron: 17 2 * * *
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TARGET_DIR: ${{ github.workspace }}/target
  CARGO_INCREMENTAL: 0

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      shards: ${{ steps.list.outputs.shards }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - id: list
        shell: bash
        run: |
          shards=$(tests/run --list-shards | jq --null-input --raw-input --compact-output '[inputs]')
          echo "shards=$shards" >>"$GITHUB_OUTPUT"

  shard:
    needs: list
    runs-on: ubuntu-24.04
    # With a cold cache, the earlier releases are built first.
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        shard: ${{ fromJSON(needs.list.outputs.shards) }}
    steps:
      # The earlier releases are built from the history.
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false

      - uses: ./.github/actions/prepare
        with:
          cache: long

      - run: tests/run --long "$SHARD"
        env:
          SHARD: ${{ matrix.shard }}
          # New seeds for each run. A re-run keeps its number, and so its seeds.
          SKIFF_SEED_SERIES: ${{ github.run_number }}

      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: test-logs-${{ matrix.shard }}
          path: target/test-logs
          retention-days: 14

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: ./.github/actions/prepare
        with:
          cache: fuzz

      - run: cargo install --debug --locked cargo-fuzz@0.13.2
      - run: tests/fuzz/run
      - run: cargo clippy --manifest-path tests/fuzz/Cargo.toml -- -D warnings

      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: fuzz-findings
          path: tests/fuzz/artifacts
          retention-days: 14

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: ./.github/actions/prepare
        with:
          cache: advisories

      - run: tests/tools/install target/tools
      - run: target/tools/bin/cargo-deny --locked check advisories
