# Checks each push and pull request with the stages of .ci/run.
name: Test
on:
  push:
    branches: ["**"]
  pull_request:
permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        command:
          - make lint
          - make test
          - make test-more
          - make test-vm
          - make lab-releases
          - make test-user
          - make test-units
    uses: ./.github/workflows/stage.yml
    with:
      command: ${{ matrix.command }}
      needs-kernel: ${{ contains(matrix.command, 'lab-releases') || contains(matrix.command, 'test-vm') }}
