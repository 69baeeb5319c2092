name: ci
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # The tests take their tools from Debian. They create namespaces and cgroups, and mount images below /tmp and /var/tmp.
      image: golang:1.26-bookworm
      options: --privileged --cgroupns=host --init
      volumes: [/tmp, /var/tmp]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/cache@v4
        with:
          path: |
            /go/pkg/mod
            ~/.cache/go-build
          key: go-${{ hashFiles('**/go.sum') }}
          restore-keys: go-
      - uses: mamba-org/setup-micromamba@v2 # for ntfy and kube-apiserver
      - run: git config --global --add safe.directory "$PWD"
      - run: make ci
