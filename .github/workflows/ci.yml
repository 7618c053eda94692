name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Advisories appear without a commit, and the whole second tier is too slow for each.
  schedule:
    - cron: "17 5 * * 1"

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          arguments: --workspace
          command: check advisories

  run:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      image: rust:1.95
      # The tests create network namespaces and mount small disks.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$PWD" && .ci/run ${{ github.event_name == 'schedule' && '--all' || '' }}
