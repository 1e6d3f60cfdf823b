#!/usr/bin/env bash
# Restarts all nodes of a cluster, one after the other, without losing changes.
set -euo pipefail

usage() {
  cat <<'TEXT'
Usage: rolling-restart.sh RESTART...

Drains each node, runs the command RESTART with the node's name as its last
argument, waits until the node is up again, and uncordons it. Each time its node
is drained, a shard moves, which interrupts it briefly: once, or twice if it was
on the first node. Stops if another node is down. Nodes that were cordoned before
stay cordoned.

For the nodes of deploy/cluster.sh, and for machines that run tidegated.service and
can be reached by ssh under the node's name:

  deploy/rolling-restart.sh deploy/cluster.sh restart
  rolling-restart.sh sh -c 'ssh "$1" sudo systemctl restart tidegated' restart

Connects as `tidegate` does: by $TIDEGATE_ENDPOINT and $TIDEGATE_TLS, or the current
context; then to whichever node answers. Runs the program $TIDEGATE, or else `tidegate`
from PATH or ~/.cache/tidegate/target/debug.
TEXT
}

die() {
  echo "rolling-restart.sh: $*" >&2
  exit 1
}

[[ $# -gt 0 && "$1" != -h && "$1" != --help ]] || { usage; exit 0; }
WAIT_SECONDS="${WAIT_SECONDS:-120}"
if [[ -z "${TIDEGATE:-}" ]]; then
  TIDEGATE="$(command -v tidegate || echo "${HOME:-}/.cache/tidegate/target/debug/tidegate")"
fi
# Checks for missing programs before it drains a node.
command -v -- "$1" >/dev/null || die "there is no command \"$1\" to restart a node with; see --help"
command -v -- "$TIDEGATE" >/dev/null || die "tidegate is not on the PATH; set its path: TIDEGATE=/folder/tidegate"
command -v python3 >/dev/null || die "python3 is missing; install it to parse the nodes' answers"

ask() { "$TIDEGATE" --output json "$@"; }

# One line per node: name, state, since when, cordoned, address. The leader is last, so that there
# is only one election.
nodes() {
  local answer
  answer="$(ask node list)" || return
  python3 -c '
import json, sys
nodes = json.loads(sys.argv[1])["nodes"]
nodes.sort(key=lambda node: node["role"] == "leader")
for it in nodes:
    print(it["name"], it["state"], it["since_ms"], it["cordoned"], it["address"])' "$answer"
}

# The state of node NAME in the output of `nodes`, and since when.
state() { awk -v name="$1" '$1 == name { print $2, $3 }' <<<"$2"; }

all="$(nodes)"
# The first endpoint is restarted, too: meanwhile, another node answers.
# Without a scheme, `tidegate` chooses it by whether it has certificates.
scheme=""
[[ "${TIDEGATE_ENDPOINT:-}" != http://* ]] || scheme=http://
members="$(awk -v scheme="$scheme" '{ print scheme $5 }' <<<"$all" | paste -sd ,)"
export TIDEGATE_ENDPOINT="${TIDEGATE_ENDPOINT:+$TIDEGATE_ENDPOINT,}$members"

# If the script ends while a node is drained, for example by an interrupt, the node is uncordoned.
drained=""
uncordon_drained() {
  [[ -z "$drained" ]] || ask node uncordon "$drained" >/dev/null || echo "rolling-restart.sh: $drained stays cordoned" >&2
}
trap uncordon_drained EXIT

while read -r name _ _ cordoned _ <&3; do
  now="$(nodes)"
  down="$(awk '$2 != "up" { printf "%s ", $1 }' <<<"$now")"
  [[ -z "$down" ]] || die "${down% } is not up; without it and $name, the cluster could lose its majority: start it first"
  before="$(state "$name" "$now")"
  echo "$name: draining"
  [[ "$cordoned" == True ]] || drained="$name"
  ask node drain "$name" >/dev/null
  echo "$name: restarting"
  "$@" "$name" || die "\"$* $name\" failed"
  tries=$((WAIT_SECONDS * 5))
  until now="$(nodes 2>/dev/null)" && [[ "$(state "$name" "$now")" == "up "* && "$(state "$name" "$now")" != "$before" ]]; do
    if ((tries-- == 0)); then
      drained=""
      die "$name was not up again after ${WAIT_SECONDS} s and stays cordoned; once it is up, run: tidegate node uncordon $name"
    fi
    sleep 0.2
  done
  if [[ "$cordoned" != True ]]; then
    ask node uncordon "$name" >/dev/null
    # The node that answers may not know it yet.
    until grep -q "^$name .* False " <<<"$(nodes)" || ((tries-- <= 0)); do sleep 0.2; done
  fi
  drained=""
  echo "$name: up"
done 3<<<"$all"
