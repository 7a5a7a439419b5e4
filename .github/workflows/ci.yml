name: CI
on:
  push:
  pull_request:
  schedule:
    - cron: "17 3 * * *"
permissions:
  contents: read
jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run $EXTENT lint
          - .ci/run $EXTENT test
          - .ci/run $EXTENT simulator
          - .ci/run $EXTENT proxies
          - .ci/run $EXTENT lab
          - tools/package/release
    runs-on: ubuntu-24.04
    # This allows for all stages of `.ci/run full` on two cores, although a job runs only one.
    timeout-minutes: 120
    env:
      EXTENT: ${{ (github.event_name == 'schedule' || github.ref_type == 'tag') && 'full' || '' }}
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces and use io_uring.
      options: --privileged --shm-size 4g
    steps:
      - uses: actions/checkout@v6
        with:
          # The roll and the routing record build the last release.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      # The cache holds Cargo's registry and the compiled dependencies. Only the default branch saves it, which
      # keeps the repository within its 10 GB. Tags and release artefacts are always built without it.
      - if: github.ref_type != 'tag' && matrix.command != 'tools/package/release'
        uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.command }}
          cache-bin: false
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # The cache restores the directories of the tools empty, and their installers expect them to be absent.
      - run: mkdir -p target && find target -mindepth 1 -maxdepth 1 -type d -empty -delete
      - run: ${{ matrix.command }}
      - if: matrix.command == 'tools/package/release'
        uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist/
  publish:
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: run
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
      TAG: ${{ github.ref_name }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      # A release has no directories, so the packages for Debian 13 become one archive.
      - name: Attach the artefacts to the tag's release
        working-directory: dist
        run: |
          sha256sum --check --quiet SHA256SUMS
          tar --create --gzip --remove-files --file debian-13.tar.gz debian-13
          sed -i '/ debian-13\//d' SHA256SUMS
          sha256sum debian-13.tar.gz >> SHA256SUMS
          # An immutable release accepts no files once it is published.
          gh release create "$TAG" --verify-tag --notes "See CHANGELOG.md." -- *
