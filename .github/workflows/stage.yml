# Runs one command for test.yml or weekly.yml, with the Rust that Cargo.toml requires.
name: Stage
on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      needs-kernel:
        description: Whether the command runs cases in virtual time.
        type: boolean
        required: true
      minutes:
        type: number
        default: 90
permissions:
  contents: read

jobs:
  run:
    env:
      # The cache stays small without incremental data.
      CARGO_INCREMENTAL: 0
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.100.1-bookworm
      # The tests create namespaces, and wait until orphaned processes are gone. Virtual machines take their memory from /dev/shm.
      options: --privileged --cgroupns=host --init --shm-size=4g
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with:
          persist-credentials: false
          # The tests build the last release.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - name: Compare the compiler with rust-version
        run: grep -qxF "rust-version = \"$(rustc --version | cut -d ' ' -f 2 | cut -d . -f 1,2)\"" Cargo.toml
      - run: rustup component add clippy rustfmt
      - uses: actions/cache@5a3ec84eff668545956fd18022155c47e93e2684 # v4.2.3
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
            target/released
          key: cargo-${{ inputs.command }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      - if: inputs.needs-kernel
        uses: actions/cache@5a3ec84eff668545956fd18022155c47e93e2684 # v4.2.3
        with:
          path: ~/.cache/haclusterd/vm-kernel-*
          key: kernel-${{ hashFiles('tests/vm/kernel.config', 'tests/vm/build.sh') }}
      - if: inputs.needs-kernel
        name: Build the kernel for virtual time
        run: |
          make vm-kernel
          echo "VM_KERNEL=$(tests/vm/build.sh -p)" >>"$GITHUB_ENV"
      - run: ${{ inputs.command }}
