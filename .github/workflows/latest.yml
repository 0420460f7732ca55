# Test weekly against the newest rqlite and dependencies. Failures do not block merges.
name: latest

on:
  schedule:
    - cron: "0 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tox:
    name: tox ${{ matrix.select }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - {select: -e latest, python: "3.14"}
          - {select: -e test-cluster, python: "3.14"}
          - {select: -m programs, python: "3.14"}
          - {select: -e sqlite3-all, python: "3.14"}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - uses: ./.github/install-rqlited
        with:
          version: latest
      - run: sudo apt-get update && sudo apt-get install --yes haproxy iptables nginx
        if: matrix.select == '-e test-cluster'
      - run: python -m pip install tox-uv
      - run: python -m tox run ${{ matrix.select }}
        env:
          PYRQLITE_EXAMPLES: 5
