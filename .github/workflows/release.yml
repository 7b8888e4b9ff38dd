name: Release

on:
  push:
    tags: ['**']

permissions:
  contents: read

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      # A release is built without caches, from its sources alone.
      - name: Install Rust
        run: |
          rustup toolchain install 1.95.0 --profile minimal --no-self-update
          rustup default 1.95.0

      # The script would install these only as root.
      - name: Install the cross compiler
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y -qq --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user

      - run: .ci/release

      - uses: actions/upload-artifact@v4
        with:
          name: skiff
          path: target/artifacts
          if-no-files-found: error
