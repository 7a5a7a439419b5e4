name: CI
on: [push, pull_request]
permissions:
  contents: read
jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run lint
          - .ci/run test
          - .ci/run simulator
          - .ci/run proxies
          - .ci/run lab
          - tools/package/release
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.95-bookworm
      # The tests create namespaces and use io_uring.
      options: --privileged --shm-size 4g
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: ${{ matrix.command }}
      - if: matrix.command == 'tools/package/release'
        uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/
