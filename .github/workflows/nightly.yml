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
      - name: Run all tests, except those that need builds of kine and etcd
        run: |
          sudo git config --global --add safe.directory "$GITHUB_WORKSPACE"
          sudo ./run test all -k 'not current_datastores'
