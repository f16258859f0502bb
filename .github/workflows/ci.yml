name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # compatibility tests read released versions from the history
          persist-credentials: false
      - name: Lint and test
        # System tests create network namespaces and devices, which needs root.
        run: |
          sudo git config --global --add safe.directory "$GITHUB_WORKSPACE"
          sudo bash .ci/run
