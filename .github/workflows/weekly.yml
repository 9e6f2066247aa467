# Looks for new advisories, and runs the tests that take too long for each push.
name: Weekly
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        command:
          - tests/deny.sh
          - make test-long
          - make test-package
          - make recipe NAME=haproxy
          - make recipe NAME=rpm
          - make recipe NAME=prometheus
          - make fuzz NAME=mutations
          - make demo
    uses: ./.github/workflows/stage.yml
    with:
      command: ${{ matrix.command }}
      needs-kernel: ${{ contains(matrix.command, 'test-long') }}
      minutes: 360
