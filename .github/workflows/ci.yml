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
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # compatibility tests read released versions from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Lint and test
        # System tests create network namespaces and devices, which needs root.
        run: |
          sudo git config --global --add safe.directory "$GITHUB_WORKSPACE"
          sudo PYTHON="$(command -v python3)" bash .ci/run

  laptop:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, windows-2025]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 15
    defaults:
      run:
        shell: bash
    env:
      KAIROS_PUBLIC_DHT: "off"
      KAIROS_PORTMAP: "off"
      KAIROS_PUBLIC_K3S: "off"
      KAIROS_RESTIC_URL: "off"
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # uv cannot install from a shallow clone
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: astral-sh/setup-uv@v10.3.0 # it has no tags for major versions
      - name: Install as the manual says
        run: |
          url=$(python -c 'import pathlib; print(pathlib.Path.cwd().as_uri())')
          uv tool install --python 3.15 "kairos-core[default] @ git+$url@$GITHUB_SHA"
          uv tool dir --bin >>"$GITHUB_PATH"
      - name: Run the commands that need no node
        run: |
          kairos version
          kairos init --yes --k3s-version v1.34.3+k3s1 --config kairos.yaml
          kairos validate kairos.yaml
          kairos operator show
          { kairos start 2>&1 || true; } | grep "needs Linux"
          { kairos deploy --config kairos.yaml ssh://127.0.0.1:9 2>&1 || true; } | grep "cannot log in"
      - name: Start a bridge, and ask it for the status
        run: |
          kairos bridge --config kairos.yaml &
          trap 'kill $!' EXIT
          for _ in $(seq 30); do
            sleep 1
            if kairos ledger get >/dev/null; then break; fi
          done
          kairos status --json | grep '"operator"'
      - name: Run from the clone
        run: PYTHON=python ./run kairos version
