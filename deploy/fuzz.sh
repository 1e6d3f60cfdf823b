#!/usr/bin/env bash
# Searches for input that breaks a parser, or makes it use more memory than MEMORY_MB.
# fuzz.sh PARSER MINUTES; all parsers without one. Input that breaks one is kept and printed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$HOME/.cache/tidegate/target}"

PARSERS=(commands dump frame token invitation manifest import bson)
MEMORY_MB="${MEMORY_MB:-1024}"
# Longer input finds little that short input does not.
INPUT_BYTES_MAX=65536

parser="${1:-}" minutes="${2:-1}"
if [[ -n "$parser" && " ${PARSERS[*]} " != *" $parser "* ]]; then
  echo "fuzz.sh: there is no parser $parser; choose one of: ${PARSERS[*]}" >&2
  exit 2
fi

# Only our crates are compiled again.
export RUSTC_WORKSPACE_WRAPPER="$PWD/deploy/fuzz/rustc.sh" CARGO_INCREMENTAL=0
build=(cargo build --workspace --bench fuzz --features tidegate-tests/fuzz)
"${build[@]}"
program="$("${build[@]}" --message-format json 2>/dev/null |
  python3 -c 'import json, sys
for line in sys.stdin:
    found = json.loads(line)
    if found.get("executable") and found["target"]["name"] == "fuzz":
        print(found["executable"])')"

for parser in ${parser:-"${PARSERS[@]}"}; do
  kept="$CARGO_TARGET_DIR/fuzz/$parser"
  mkdir -p "$kept/found" "$kept/corpus"
  echo "$parser: $minutes minutes"
  FUZZ_PARSER="$parser" FUZZ_SEEDS="$kept/corpus" "$program" "$kept/corpus" \
    -max_total_time=$((minutes * 60)) -max_len="$INPUT_BYTES_MAX" -timeout=10 \
    -rss_limit_mb="$MEMORY_MB" -artifact_prefix="$kept/found/" -print_final_stats=1
done
