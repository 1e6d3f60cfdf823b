#!/usr/bin/env bash
# In place of rustc for the crates of this workspace: adds counters by which libFuzzer sees the paths
# that an input takes. https://llvm.org/docs/LibFuzzer.html, https://clang.llvm.org/docs/SanitizerCoverage.html
set -euo pipefail
rustc="$1"
shift
# Build scripts run without libFuzzer, which has what the counters need.
if [[ " $* " == *" --crate-name build_script_"* || " $* " != *" --crate-name tidegate"* ]]; then
  exec "$rustc" "$@"
fi
# These have none of the parsers, and take longest to optimize.
if [[ " $* " =~ " --crate-name tidegate_"(node|raft_store)" " ]]; then
  exec "$rustc" "$@" -Copt-level=0 -Cdebuginfo=0
fi
exec "$rustc" "$@" -Cpasses=sancov-module -Ccodegen-units=1 \
  -Cllvm-args=-sanitizer-coverage-level=4 \
  -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
  -Cllvm-args=-sanitizer-coverage-pc-table \
  -Cllvm-args=-sanitizer-coverage-trace-compares
