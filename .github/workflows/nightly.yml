name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  thorough:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # compatibility tests read released versions from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Run all tests, except those that need builds of kine and etcd
        run: |
          sudo git config --global --add safe.directory "$GITHUB_WORKSPACE"
          sudo PYTHON="$(command -v python3)" ./run test all -k 'not current_datastores'

  acceptance:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        engine: [k3s, k0s, kubeadm]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # a test restores the backups of released versions
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Save the default image of kube-vip
        run: |
          sudo git config --global --add safe.directory "$GITHUB_WORKSPACE"
          image=$(sudo PYTHON="$(command -v python3)" ./run python -c 'from kairos_net_kubevip import settings; print(f"{settings.IMAGE}:{settings.VERSION}")' | tail -n 1)
          docker pull "$image"
          docker save --output "$RUNNER_TEMP/kube-vip.tar" "$image"
      - name: Test the stable release, and the upgrade to it
        env:
          ENGINE: ${{ matrix.engine }}
        run: sudo PYTHON="$(command -v python3)" ./run test acceptance --engine "$ENGINE" --kube-vip "$RUNNER_TEMP/kube-vip.tar"
